//! The commands that make access files: `user add`, `node invite` and `cluster access`.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use raftgrid_client::{AccessFile, Client};
use raftgrid_config::duration;
use raftgrid_proto::groups::check_principal;
use raftgrid_proto::v1::{AccessRole, TokenInfo};
use raftgrid_rpc::channel::is_loopback;
use raftgrid_rpc::rule::{role_name, user_role};
use raftgrid_rpc::tls::{CertificateError, Fingerprint};
use raftgrid_rpc::token::Token;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{Output, line};
use serde_json::{Value, json};
use structopt::StructOpt;

use super::replica_list::client_addresses;
use super::token::{expiry, token_json};
use crate::context::Context;
use crate::machine::line as join_line;

#[derive(Debug, StructOpt)]
pub enum User {
    /// Create a token for a user, and print it as an access file
    Add(Add),
}

#[derive(Debug, StructOpt)]
pub struct Add {
    /// Name of the user
    #[structopt(value_name = "NAME")]
    pub name: String,
    /// What the user may do
    #[structopt(long, possible_values = &["reader", "submitter", "operator", "admin"],
                value_name = "ROLE", parse(try_from_str = user_role))]
    pub role: AccessRole,
    /// Group of the user
    #[structopt(long, default_value = "shared", value_name = "GROUP")]
    pub group: String,
    /// Time until the token expires, such as 90d [default: never]
    #[structopt(long, value_name = "TIME", parse(try_from_str = duration::parse_ms))]
    pub ttl: Option<u64>,
    /// Create no token, and let the user log in with this client certificate (PEM)
    #[structopt(long, parse(from_os_str), value_name = "FILE", conflicts_with = "out")]
    pub certificate: Option<PathBuf>,
    #[structopt(flatten)]
    pub destination: Destination,
}

#[derive(Debug, StructOpt)]
pub struct Invite {
    /// How many workers can join with it
    #[structopt(long, default_value = "1", value_name = "N")]
    pub uses: u32,
    /// Let its workers run only the tasks of this group; can be repeated
    #[structopt(long, number_of_values = 1, value_name = "GROUP")]
    pub group: Vec<String>,
    /// Time until the invitation expires
    #[structopt(
        long,
        default_value = "24h",
        value_name = "TIME",
        parse(try_from_str = duration::parse_ms)
    )]
    pub ttl: u64,
    /// Write a new file for workerd --join, instead of the line; - prints it
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub out: Option<PathBuf>,
}

// Flattened into commands; see `Global`.
#[derive(Debug, StructOpt)]
pub struct Destination {
    /// New file to write, which only you can read [default: standard output]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub out: Option<PathBuf>,
}

impl Destination {
    /// Writes or prints `file`. Never overwrites a file, because it may have the only copy of a
    /// token.
    fn deliver(&self, output: Output, file: &AccessFile, mut summary: Value) -> Result<()> {
        let text = file.to_json();
        let Some(path) = &self.out else {
            line(text.trim_end());
            return Ok(());
        };
        let created = File::options().write(true).create_new(true).mode(0o600).open(path);
        created
            .and_then(|mut out| out.write_all(text.as_bytes()).and_then(|()| out.sync_all()))
            .map_err(|error| {
                let cause = format!("failed to write {}: {error}", path.display());
                Failure::new(cause, "--out with a new file in a folder that you may write")
            })?;
        if output.is_json() {
            summary["file"] = json!(path.to_string_lossy());
            output.done("", &summary);
        }
        Ok(())
    }

    fn name(&self) -> String {
        self.out.as_ref().map_or_else(|| "FILE".to_owned(), |path| path.display().to_string())
    }
}

pub fn user(context: &Context, User::Add(args): User) -> Result<()> {
    exit_on_interrupt();
    let principal = format!("{}/{}", args.group, args.name);
    check_principal(&principal).map_err(|why| {
        Failure::usage(
            format!("invalid user {principal:?}: {why}"),
            "gridctl user add NAME --group GROUP --role ROLE",
        )
    })?;
    if args.ttl == Some(0) {
        return Err(Failure::usage("a token can't expire at once", "--ttl 90d, or no --ttl"));
    }
    if let Some(path) = &args.certificate {
        let fingerprint = read_fingerprint(path)?;
        let token = context.client()?.add_certificate(
            fingerprint,
            &principal,
            args.role,
            args.ttl.unwrap_or(0),
        )?;
        let sentence = format!(
            "certificate {} logs in as the {} {principal}",
            token.token_id,
            role_name(token.role)
        );
        context.output.done(sentence, &token_json(&token));
        return Ok(());
    }
    let create =
        |client: &Client| Ok(client.add_user(&principal, args.role, args.ttl.unwrap_or(0))?);
    let token = issue(context, &args.destination, create)?;
    context.output.note(format_args!(
        "token {} of the {} {principal} expires {}; use it with: gridctl login {}",
        token.token_id,
        role_name(token.role),
        expiry(token.expires_ms),
        args.destination.name()
    ));
    Ok(())
}

fn read_fingerprint(path: &Path) -> Result<Fingerprint> {
    let pem = std::fs::read(path).map_err(|error| CertificateError::Unreadable(error.to_string()));
    pem.and_then(|pem| Fingerprint::of_pem(&pem)).map_err(|cause| {
        Failure::new(
            format!("failed to use {}: {cause}", path.display()),
            "--certificate with the client's PEM file",
        )
    })
}

pub(crate) fn invite(context: &Context, args: &Invite) -> Result<()> {
    let create = |client: &Client| Ok(client.invite(args.uses, args.ttl, &args.group)?);
    let (token, how) = match &args.out {
        Some(path) => {
            let destination = Destination { out: (path != Path::new("-")).then(|| path.clone()) };
            let token = issue(context, &destination, create)?;
            (token, format!("use it with: workerd --join {}", destination.name()))
        }
        None => (print_line(context, create)?, "run the line on each new machine".to_owned()),
    };
    context.output.note(format_args!(
        "invitation {} admits {} {} and expires {}; {how}",
        token.token_id,
        token.uses_left,
        if token.uses_left == 1 { "worker" } else { "workers" },
        expiry(token.expires_ms),
    ));
    Ok(())
}

/// Creates a token, and prints it in a line for `gridctl join`.
fn print_line(
    context: &Context,
    create: impl FnOnce(&Client) -> Result<(Token, TokenInfo)>,
) -> Result<TokenInfo> {
    let client = context.client()?;
    let cluster = cluster_file(&client)?;
    let (token, info) = create(&client)?;
    let command = join_line::command(&AccessFile { token: Some(token), ..cluster });
    let mut json = token_json(&info);
    json["line"] = json!(command);
    context.output.done(command, &json);
    Ok(info)
}

pub(crate) fn without_token(context: &Context, destination: &Destination) -> Result<()> {
    exit_on_interrupt();
    let file = cluster_file(&context.client()?)?;
    destination.deliver(context.output, &file, json!({"endpoints": file.endpoints}))?;
    let name = destination.name();
    context.output.note(format_args!(
        "the file has no token; use it with: gridctl login {name} --token-file PATH"
    ));
    Ok(())
}

/// Creates a token, and delivers it in an access file.
fn issue(
    context: &Context,
    destination: &Destination,
    create: impl FnOnce(&Client) -> Result<(Token, TokenInfo)>,
) -> Result<TokenInfo> {
    let client = context.client()?;
    let mut file = cluster_file(&client)?;
    let (token, info) = create(&client)?;
    file.token = Some(token);
    destination.deliver(context.output, &file, token_json(&info)).inspect_err(|_| {
        // The secret is lost, so the token is harmless if this fails, too.
        let _revoked = client.revoke_token(&info.token_id);
    })?;
    Ok(info)
}

/// Returns an access file without a token. The client's own endpoints may work only on this
/// machine.
pub(crate) fn cluster_file(client: &Client) -> Result<AccessFile> {
    let endpoints = client_addresses(&client.members()?);
    if endpoints.is_empty() {
        let hint = "set advertise_address in the settings of controld";
        return Err(Failure::new(
            "the cluster doesn't know at which addresses clients reach it",
            hint,
        ));
    }
    let trust = client.config().trust.clone();
    if trust.is_none() && !endpoints.iter().all(|address| is_loopback(address)) {
        return Err(Failure::new(
            "the file would have no authority, because this command doesn't use TLS, and a \
             token needs TLS",
            "--access DATA_DIR/admin.json, on a replica with TLS on its client port",
        ));
    }
    Ok(AccessFile { endpoints, trust, ..AccessFile::default() })
}
