//! `gridctl secret`: values that only tasks get, such as tokens.

use std::io::{IsTerminal, Read};

use raftgrid_config::text_file;
use raftgrid_proto::limits::SECRET_BYTES_MAX;
use raftgrid_proto::v1::{DeleteSecretRequest, ListSecretsRequest, PutSecretRequest, SecretInfo};
use raftgrid_rpc::methods::{DELETE_SECRET, LIST_SECRETS, PUT_SECRET};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::ago;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;

#[derive(Debug, StructOpt)]
pub enum Secret {
    /// Store the value on standard input, or else that of the variable NAME
    Put(Name),
    /// List the secrets of your group, without their values
    Ls,
    /// Delete a secret
    Rm(Name),
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Name {
    /// Name of the secret, and of its variable in tasks
    #[structopt(value_name = "NAME")]
    pub name: String,
}

pub fn run(context: &Context, command: Secret) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let timeout = context.global.timeout();
    let request_id = raftgrid_client::request_id();
    match command {
        Secret::Put(Name { name }) => {
            let request = PutSecretRequest {
                name: name.clone(),
                value: value_of(&name)?,
                request_id,
                ..Default::default()
            };
            client.call(&PUT_SECRET, &request, timeout)?;
            context.output.done(format!("secret {name} is stored"), &json!({"secret": name}));
        }
        Secret::Ls => {
            let secrets =
                client.call(&LIST_SECRETS, &ListSecretsRequest::new(), timeout)?.take_secrets();
            let row = |it: &SecretInfo| {
                vec![it.name.clone(), it.changed_by.clone(), ago((it.changed_ms / 1_000) as i64)]
            };
            let item = |it: &SecretInfo| {
                json!({
                    "secret": it.name,
                    "changed_by": it.changed_by,
                    "changed_ms": it.changed_ms,
                })
            };
            let json = Value::Array(secrets.iter().map(item).collect());
            context.output.show(
                &["secret", "changed by", "changed"],
                secrets.iter().map(row).collect(),
                &json,
            );
        }
        Secret::Rm(Name { name }) => {
            let request =
                DeleteSecretRequest { name: name.clone(), request_id, ..Default::default() };
            client.call(&DELETE_SECRET, &request, timeout)?;
            context.output.done(
                format!("secret {name} is deleted"),
                &json!({"secret": name, "deleted": true}),
            );
        }
    }
    Ok(())
}

/// An argument would show the value in the list of processes and in the shell's history.
fn value_of(name: &str) -> Result<String> {
    let value =
        if std::io::stdin().is_terminal() { String::new() } else { read(std::io::stdin())? };
    if !value.is_empty() {
        return Ok(value);
    }
    // The name may be NAME=VALUE, so no error repeats it.
    let missing = |_| wrong("the value is neither on standard input nor in that variable".into());
    // A shell keeps the carriage return of a file from Windows.
    Ok(std::env::var(name).map_err(missing)?.trim_end_matches('\r').to_owned())
}

/// Returns the text with the line ends of Unix, and without the white space around it.
fn read(source: impl Read) -> Result<String> {
    // UTF-16 and CRLF need more bytes than the value. The cluster checks the exact limit.
    let text = text_file::read_from(source, 4 * SECRET_BYTES_MAX)
        .map_err(|error| wrong(format!("failed to read standard input: {error}")))?;
    Ok(text.trim().replace("\r\n", "\n").replace('\r', "\n"))
}

fn wrong(cause: String) -> Failure {
    Failure::usage(cause, "gridctl secret put NAME <FILE")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_does_not_depend_on_the_editor_that_saved_it() {
        for file in [
            &b"a b\nc\n"[..],
            b"a b\r\nc\r\n",
            b"a b\rc\r",
            b"\na b\nc  \n\n",
            b"\xef\xbb\xbfa b\nc",
            b"\xff\xfea\0 \0b\0\r\0\n\0c\0",
        ] {
            assert_eq!(read(file).expect("text"), "a b\nc");
        }
    }
}
