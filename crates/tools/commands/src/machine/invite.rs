//! `gridctl member invite`: prints the line that adds a replica.

use raftgrid_client::AccessFile;
use raftgrid_config::duration;
use raftgrid_terminal::failure::{Failure, Result};
use serde_json::json;
use structopt::StructOpt;

use super::home::Home;
use super::{line, replica, replica_invitation};
use crate::access::issue::cluster_file;
use crate::context::Context;

#[derive(Debug, StructOpt)]
pub struct Invite {
    /// Time until the line expires
    #[structopt(long, default_value = "1h", value_name = "TIME",
                parse(try_from_str = duration::parse_ms))]
    pub ttl: u64,
}

pub(crate) fn run(context: &Context, args: &Invite) -> Result<()> {
    if args.ttl == 0 {
        return Err(Failure::usage("a line can't expire at once", "--ttl 1h"));
    }
    let home = Home::open(&context.global)?;
    if home.load()?.is_none_or(|machine| machine.replica_id.is_none()) {
        return Err(Failure::new(
            "only a replica from gridctl up or gridctl join has the keys for a new one",
            "the same command on such a machine",
        ));
    }
    let client = replica::user_client(&home)?;
    let cluster = cluster_file(&client)?;
    let token =
        replica_invitation::create(&client, &replica::read_shared_settings(&home)?, args.ttl)?;
    let command = line::command(&AccessFile { token: Some(token), ..cluster });
    context.output.done(&command, &json!({"line": command}));
    context.output.note("run this line on one new machine; keep it secret, as it makes an admin");
    Ok(())
}
