//! ShareArtifact: other groups may read all versions of a name, also later ones.

use std::collections::BTreeSet;

use raftgrid_proto::groups::check_group;
use raftgrid_proto::v1::{CommandReply, ShareArtifact, ShareArtifactResponse};

use super::names;
use crate::error::Handled;
use crate::limits::NAME_READERS_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, not_found};
use crate::text_limits::encode;

/// The reply has a `ShareArtifactResponse`.
pub(crate) fn share(machine: &mut Machine<'_>, command: &ShareArtifact) -> Handled {
    names::check(&command.name)?;
    let entry = read::name(&machine.rows, &command.name)?.filter(|it| !it.versions.is_empty());
    let mut entry = entry.ok_or_else(|| not_found("the name", &command.name))?;
    for group in command.add.iter().chain(&command.remove) {
        check_group(group).map_err(|why| invalid("group", why))?;
    }
    let mut readers = BTreeSet::from_iter(entry.readers.iter().chain(&command.add).cloned());
    readers.retain(|group| !command.remove.contains(group));
    if readers.len() > NAME_READERS_MAX {
        return Err(invalid("add", format!("at most {NAME_READERS_MAX} groups can share a name")));
    }
    entry.readers = readers.into_iter().collect();
    names::put(machine, &entry);
    let response = ShareArtifactResponse { groups: entry.readers, ..Default::default() };
    Ok(CommandReply { data: encode(&response), ..machine.ok() })
}
