//! `gridctl kv`: replicated keys and values.

use std::fs::File;
use std::io::IsTerminal;
use std::path::PathBuf;

use raftgrid_base::hex;
use raftgrid_client::Client;
use raftgrid_config::text_file::{ReadError, read_bytes};
use raftgrid_proto::limits::KV_VALUE_BYTES_MAX;
use raftgrid_proto::v1::KeyValue;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{line, raw};
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;

#[derive(Debug, StructOpt)]
pub enum Kv {
    /// Set the value of a key
    #[structopt(setting = structopt::clap::AppSettings::AllowNegativeNumbers)]
    Put(Put),
    /// Print the value of a key
    Get {
        #[structopt(flatten)]
        key: Key,
        /// Ask only one replica; it needs no majority, but its value may be old
        #[structopt(long)]
        local: bool,
    },
    /// Print the value of a key now and after each change
    Watch(Key),
    /// List keys
    Ls {
        /// First letters of the keys
        #[structopt(default_value = "", hide_default_value = true, value_name = "PREFIX")]
        prefix: String,
    },
    /// Delete keys
    Rm {
        /// Names of keys
        #[structopt(required = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    /// Set the keys of a file from etcdctl snapshot save; replaces existing values
    Import {
        /// The snapshot
        #[structopt(parse(from_os_str), value_name = "FILE")]
        file: PathBuf,
    },
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, StructOpt)]
pub struct Key {
    /// Name of the key
    #[structopt(value_name = "KEY")]
    pub key: String,
}

#[derive(Clone, Debug, StructOpt)]
pub struct Put {
    /// Name of the key
    #[structopt(value_name = "KEY")]
    pub key: String,
    /// New value; @FILE reads it from a file, @- from standard input
    #[structopt(value_name = "VALUE")]
    pub value: String,
    /// Set it only if the key has this revision; 0: only if it doesn't exist
    #[structopt(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
    /// Delete the key when this job ends
    #[structopt(long, value_name = "NAME", conflicts_with = "if-revision")]
    pub job: Option<String>,
}

impl Kv {
    /// Returns the key that the command is about. None if it takes none or several.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Put(Put { key, .. })
            | Self::Get { key: Key { key }, .. }
            | Self::Watch(Key { key }) => Some(key),
            Self::Ls { .. } | Self::Rm { .. } | Self::Import { .. } => None,
        }
    }
}

pub fn run(context: &Context, command: Kv) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    match command {
        Kv::Put(Put { key, value, if_revision, job }) => {
            let value = read_value(&value)?;
            let revision = match if_revision {
                Some(expected) => replace(&client, &key, expected, &value)?,
                None => client.kv_put(&key, &value, &job.unwrap_or_default())?,
            };
            let json = json!({"key": key, "revision": revision});
            context.output.done(format!("key {key} has revision {revision}"), &json);
        }
        Kv::Get { key: Key { key }, local } => {
            let found = if local { client.kv_get_local(&key) } else { client.kv_get(&key) };
            let (value, revision) = found?.ok_or_else(|| absent(&key))?;
            // A file or a pipe gets exactly the bytes that were stored.
            show(context, &key, &value, revision, std::io::stdout().is_terminal());
        }
        Kv::Watch(Key { key }) => {
            client.kv_watch(&key, context.global.timeout, &mut |change| {
                match change.get_deleted() {
                    true if context.output.is_json() => {
                        line(
                            json!({"key": key, "deleted": true, "revision": change.get_revision()}),
                        );
                    }
                    true => line(format_args!("key {key} is deleted")),
                    false => show(context, &key, change.get_data(), change.get_revision(), true),
                }
                true
            })?;
        }
        Kv::Ls { prefix } => {
            let keys = client.kv_list(&prefix)?;
            let json = Value::Array(keys.iter().map(key_json).collect());
            context.output.show(
                &["key", "bytes", "revision", "job"],
                keys.iter().map(row).collect(),
                &json,
            );
        }
        Kv::Import { file } => super::kv_import::run(context, &client, &file)?,
        Kv::Rm { keys } => {
            for key in keys {
                if !client.kv_delete(&key)? {
                    return Err(absent(&key));
                }
                context
                    .output
                    .done(format!("key {key} is deleted"), &json!({"key": key, "deleted": true}));
            }
        }
    }
    Ok(())
}

/// Sets a key that has the revision `expected`. Returns the new revision.
fn replace(client: &Client, key: &str, expected: u64, value: &[u8]) -> Result<u64> {
    let answer = client.kv_compare_and_set(key, expected, value)?;
    if answer.get_swapped() {
        return Ok(answer.get_revision());
    }
    let has = match answer.get_found() {
        true => format!("it has revision {}", answer.get_revision()),
        false => "it does not exist".to_owned(),
    };
    let hint = format!("gridctl kv get {key}, then the same command with its revision");
    Err(Failure::new(format!("key {key} is not at revision {expected}: {has}"), hint))
}

fn absent(key: &str) -> Failure {
    Failure::new(format!("key {key} does not exist"), "gridctl kv ls")
}

/// Reads the file of `@FILE`, or standard input for `@-`. Other values are returned as they are.
fn read_value(value: &str) -> Result<Vec<u8>> {
    let (source, bytes) = match value.strip_prefix('@') {
        None => return Ok(value.as_bytes().to_vec()),
        Some("-") => ("standard input", read_bytes(std::io::stdin(), KV_VALUE_BYTES_MAX)),
        Some(path) => {
            let file = File::open(path).map_err(ReadError::from);
            (path, file.and_then(|file| read_bytes(file, KV_VALUE_BYTES_MAX)))
        }
    };
    bytes.map_err(|error| {
        let hint = match error {
            ReadError::TooLarge(_) => "gridctl artifact push FILE",
            _ => "the path of a file that you may read",
        };
        Failure::usage(format!("failed to read {source}: {error}"), hint)
    })
}

fn show(context: &Context, key: &str, value: &[u8], revision: u64, newline: bool) {
    if context.output.is_json() {
        line(match std::str::from_utf8(value) {
            Ok(text) => {
                json!({"key": key, "value": text, "bytes": value.len(), "revision": revision})
            }
            Err(_) => {
                json!({
                    "key": key,
                    "value_hex": hex::encode(value),
                    "bytes": value.len(),
                    "revision": revision,
                })
            }
        });
        return;
    }
    raw(value);
    if newline {
        raw(b"\n");
    }
}

fn row(key: &KeyValue) -> Vec<String> {
    let numbers = [key.get_bytes().to_string(), key.get_revision().to_string()];
    let [bytes, revision] = numbers;
    vec![key.get_key().to_owned(), bytes, revision, key.get_job_id().to_owned()]
}

fn key_json(key: &KeyValue) -> Value {
    json!({
        "key": key.get_key(),
        "bytes": key.get_bytes(),
        "revision": key.get_revision(),
        "job": key.get_job_id(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_only_up_to_the_limit_of_a_value() {
        let error = read_value("@/dev/zero").expect_err("it is endless").to_string();
        assert!(error.contains("more than 3 MiB") && error.contains("artifact push"), "{error}");
    }
}
