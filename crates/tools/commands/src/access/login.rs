//! `gridctl login`, `logout` and `whoami`.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use raftgrid_client::AccessFile;
use raftgrid_local_cluster::state::absolute;
use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::v1::{AccessRole, CallerIdentity, ProofKind};
use raftgrid_rpc::rule::role_name;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::exit_on_interrupt;
use raftgrid_terminal::output::{Output, word};
use serde_json::{Value, json};
use structopt::StructOpt;

use super::lookup;
use super::token::expiry;
use crate::context::{Context, connect};

#[derive(Debug, StructOpt)]
pub struct Login {
    /// Access file from gridctl user add; - reads standard input
    #[structopt(parse(from_os_str), value_name = "FILE")]
    pub file: PathBuf,
    /// File in which another program keeps your JWT; each command reads it
    #[structopt(long, parse(from_os_str), value_name = "PATH")]
    pub token_file: Option<PathBuf>,
}

pub fn login(context: &Context, args: &Login) -> Result<()> {
    exit_on_interrupt();
    let path = login_path()?;
    let mut file = lookup::read(&args.file, &context.global)?;
    // Only the user may name a file to send. The access file may come from an attacker.
    file.token_file = None;
    if let Some(token_file) = &args.token_file {
        // Later commands run in other directories.
        file.token = None;
        file.token_file = Some(absolute(token_file)?);
    }
    if file.token.is_none() && file.token_file.is_none() {
        return Err(Failure::usage(
            "the access file has no token",
            "--token-file PATH, with the file of your JWT",
        ));
    }
    let identity = connect(file.client_config()?, &context.global)?.whoami()?;
    check_is_user(&identity)?;
    store(&path, &file).map_err(|error| failed("write", &path, &error))?;
    if identity.proof == ProofKind::PROOF_HOST_TOKEN {
        context.output.note(
            "warning: admin.json is valid until its replica stops; gridctl user add makes \
                   a lasting file",
        );
    }
    let sentence =
        format!("logged in as {}, with the role {}", name(&identity), role_name(identity.role));
    context.output.done(sentence, &identity_json(&identity, &file.endpoints));
    Ok(())
}

/// Logs in with an access file that this program has written. An earlier login for another cluster
/// stays, because it may be the only copy of its token, unless the new cluster has its addresses.
pub(crate) fn keep_unless_taken(source: &Path, output: Output) -> Result<()> {
    let path = login_path()?;
    let file = AccessFile::read(source)?;
    let is_for_another = |earlier: AccessFile| {
        let is_replaced = earlier.endpoints.iter().all(|it| file.endpoints.contains(it));
        earlier.trust != file.trust && !is_replaced
    };
    if AccessFile::read(&path).is_ok_and(is_for_another) {
        output.note(format_args!(
            "warning: you stay logged in to another cluster; try: gridctl login {}",
            source.display()
        ));
        return Ok(());
    }
    store(&path, &file).map_err(|error| failed("write", &path, &error))
}

fn check_is_user(identity: &CallerIdentity) -> Result<()> {
    let hint = "a file from gridctl user add";
    match (identity.role, identity.proof) {
        (AccessRole::ROLE_INVITATION, _) => Err(Failure::usage(
            "the file is an invitation for workers",
            format!("workerd --join FILE, or {hint}"),
        )),
        (AccessRole::ROLE_WORKER | AccessRole::ROLE_TASK, _) => {
            Err(Failure::usage(format!("the file belongs to a {}", role_name(identity.role)), hint))
        }
        (_, ProofKind::PROOF_NONE | ProofKind::PROOF_LOCAL_USER) => Err(Failure::usage(
            "the file has no authority, and a token never travels without TLS",
            hint,
        )),
        _ => Ok(()),
    }
}

fn store(path: &Path, file: &AccessFile) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path.parent().expect("it is in the folder raftgrid"))?;
    raftgrid_os::durable::replace_private(path, file.to_json().as_bytes())
}

pub fn logout(context: &Context) -> Result<()> {
    let path = login_path()?;
    let (sentence, removed) = match fs::remove_file(&path) {
        Ok(()) => ("logged out; the token stays valid until an admin revokes it", true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => ("you aren't logged in", false),
        Err(error) => return Err(failed("remove", &path, &error)),
    };
    context.output.done(sentence, &json!({"removed": removed}));
    Ok(())
}

pub fn whoami(context: &Context) -> Result<()> {
    exit_on_interrupt();
    let identity = context.client()?.whoami()?;
    let group = group_of(&identity.principal);
    let endpoints = context.endpoints()?;
    let pairs = vec![
        ("user", name(&identity).to_owned()),
        ("role", role_name(identity.role).to_owned()),
        ("group", group.to_owned()),
        ("key prefix", key_prefix(group)),
        ("proof", word(identity.proof, "PROOF_")),
        ("token", identity.token_id.clone()),
        ("expires", expiry(identity.expires_ms)),
        ("node", identity.node_id.clone()),
        ("task", identity.task_id.clone()),
        ("endpoints", endpoints.join(",")),
    ];
    context.output.show_one(pairs, &identity_json(&identity, &endpoints));
    Ok(())
}

fn name(identity: &CallerIdentity) -> &str {
    match identity.get_principal() {
        "" => "a caller without a name",
        principal => principal,
    }
}

fn identity_json(identity: &CallerIdentity, endpoints: &[String]) -> Value {
    let group = group_of(&identity.principal);
    json!({
        "principal": identity.principal, "role": role_name(identity.role), "group": group,
        "key_prefix": key_prefix(group),
        "proof": word(identity.proof, "PROOF_"),
        "token_id": identity.token_id,
        "expires_ms": identity.expires_ms,
        "node": identity.node_id,
        "task": identity.task_id,
        "endpoints": endpoints,
    })
}

fn login_path() -> Result<PathBuf> {
    lookup::login_path()
        .ok_or_else(|| Failure::new("neither XDG_CONFIG_HOME nor HOME is set", "--access FILE"))
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        format!("failed to {verb} {}: {error}", path.display()),
        "check the space and permissions there",
    )
}
