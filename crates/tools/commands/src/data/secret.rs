//! `gridctl secret`: values that only tasks get, such as tokens.

use std::io::{IsTerminal, Read};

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
    // The name may be NAME=VALUE, so no error repeats it.
    let wrong = |cause: String| Failure::usage(cause, "gridctl secret put NAME <FILE");
    let mut value = String::new();
    if !std::io::stdin().is_terminal() {
        let read = std::io::stdin().take(SECRET_BYTES_MAX as u64 + 2).read_to_string(&mut value);
        read.map_err(|error| wrong(format!("failed to read standard input: {error}")))?;
    }
    match value.strip_suffix('\n').unwrap_or(&value) {
        "" => std::env::var(name).map_err(|_| {
            wrong("the value is neither on standard input nor in that variable".into())
        }),
        value => Ok(value.to_owned()),
    }
}
