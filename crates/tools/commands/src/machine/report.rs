//! What `gridctl up` and `gridctl join` print.

use raftgrid_client::{AccessFile, Client};
use raftgrid_proto::v1::Member;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::output::line;
use serde_json::json;

use super::daemon::Daemon;
use super::home::{ACCESS, Home};
use super::{network, replica, replica_invitation};
use crate::access::issue::cluster_file;
use crate::access::{login, replica_list};
use crate::cluster::checks::redundancy_warning;
use crate::context::Context;
use crate::daily::dashboard;
use crate::limits::{FIRST_INVITATION_HOURS, FIRST_INVITATION_USES, REPLICAS_WANTED};

/// What a command has done to the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Founded,
    Joined,
    Started,
    None,
}

/// Prints what the user needs next. A new replica also logs its user in.
pub(super) fn report(
    context: &Context,
    daemon: &Daemon<'_>,
    event: Event,
    is_ready: bool,
) -> Result<()> {
    let Daemon { home, machine, .. } = daemon;
    let is_new_replica =
        machine.replica_id.is_some() && matches!(event, Event::Founded | Event::Joined);
    if is_new_replica {
        login::keep_unless_taken(&home.path(ACCESS), context.output)?;
    }
    // The user may have deleted or revoked the access file.
    let client = replica::user_client(home).ok().filter(|_| is_ready);
    let members = client.as_ref().and_then(|it| it.members().ok()).unwrap_or_default();
    if let Some(client) = &client {
        replica_list::refresh_login(client);
    }
    let own = members.iter().filter(|it| Some(it.node_id) == machine.replica_id);
    let dashboard = dashboard::url(&Vec::from_iter(own.cloned()));
    let invited = client.filter(|_| event == Event::Founded);
    let join_line = invited.map(|client| first_line(home, &client)).transpose()?;
    if context.output.is_json() {
        line(json!({
            "cluster": machine.cluster, "node": machine.name, "replica": machine.replica_id,
            "ready": is_ready, "changed": event != Event::None, "dir": home.folder(),
            "dashboard": dashboard, "line": join_line,
        }));
        return Ok(());
    }
    let already = if event == Event::None { " already" } else { "" };
    line(format_args!("this machine{already} runs {} of {}", machine.role(), machine.cluster));
    line(format_args!("its settings, data and logs are in {}", home.folder().display()));
    if let Some(url) = dashboard {
        line(format_args!("dashboard: {url} (sign in with {})", home.path(ACCESS).display()));
    }
    if let Some(join_line) = &join_line {
        line(format_args!(
            "\nto add a machine, run this line on it; it admits {FIRST_INVITATION_USES} in \
             {FIRST_INVITATION_HOURS} hours.\nThe first two become replicas and get the cluster's \
             keys, so keep it secret:\n\n{join_line}\n"
        ));
    }
    let advice = if event == Event::Started { ": gridctl member invite" } else { "" };
    let redundancy = redundancy_warning(&members).map(|text| format!("{text}{advice}"));
    let notes = notes(daemon, is_ready, &members).into_iter().chain(redundancy);
    notes.for_each(|note| context.output.note(note));
    Ok(())
}

fn notes(daemon: &Daemon<'_>, is_ready: bool, members: &[Member]) -> Vec<String> {
    let machine = &daemon.machine;
    let address = &machine.address;
    let is_replica = machine.replica_id.is_some();
    let mut notes = Vec::new();
    if !is_ready {
        notes.push(format!(
            "warning: it can't work yet; it waits for a majority of the replicas, or see {}",
            daemon.home.log(machine.programs()[0]).display()
        ));
    }
    if !is_ready && is_replica && network::is_foreign(address) {
        notes.push(format!(
            "the others call it at {address}, which is no address of this machine; if that has \
             changed, run a line of gridctl member invite here, with --address {}",
            network::own_address(&[])
        ));
    }
    if is_replica && machine.is_on_loopback() {
        notes.push(format!("no other machine can reach its address {address}"));
    }
    if members.len() > REPLICAS_WANTED {
        for id in members.iter().filter(|it| !it.leader && !it.recently_active).map(|it| it.node_id)
        {
            notes.push(format!("replica {id} is down; if it is lost: gridctl member rm {id}"));
        }
    }
    if !machine.is_service {
        notes.push("after a reboot, run gridctl up; with --service, systemd does that".to_owned());
    }
    notes
}

/// Returns a line that admits workers, and makes the first of them replicas.
fn first_line(home: &Home, client: &Client) -> Result<String> {
    let ttl_ms = FIRST_INVITATION_HOURS * 3_600_000;
    let cluster = cluster_file(client)?;
    let (token, _) = client.invite(FIRST_INVITATION_USES, ttl_ms, &[])?;
    let shared = replica::read_shared_settings(home)?;
    let permits = (1..REPLICAS_WANTED).map(|_| replica_invitation::create(client, &shared, ttl_ms));
    let file = AccessFile { token: Some(token), ..cluster };
    Ok(super::line::command_with(&file, &permits.collect::<Result<Vec<_>>>()?))
}
