//! Tells a command, and the user's access file, about the replicas that have joined. Both then work
//! without the first ones.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;

use raftgrid_client::{AccessFile, Client};
use raftgrid_os::durable::replace_private;
use raftgrid_proto::v1::{Consistency, Member, MembersRequest};
use raftgrid_rpc::methods::CLUSTER_MEMBERS;
use raftgrid_rpc::token::TokenKind;

use super::lookup;
use crate::limits::{LOGIN_ENDPOINTS_MAX, MEMBERS_FIRST_PAUSE, MEMBERS_PAUSE, MEMBERS_TIMEOUT};

/// Calls `refresh` again and again, until it is dropped.
pub(crate) struct Refresher {
    client: Client,
    file: Option<PathBuf>,
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Refresher {
    pub(crate) fn start(client: Client, file: Option<PathBuf>) -> Self {
        let (stop, stopped) = channel();
        let own = (client.clone(), file.clone());
        let thread = std::thread::spawn(move || {
            let mut pause = MEMBERS_FIRST_PAUSE;
            while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = match refresh(&own.0, own.1.as_deref()) {
                    true => MEMBERS_PAUSE,
                    false => MEMBERS_FIRST_PAUSE,
                };
            }
        });
        Self { client, file, running: Some((stop, thread)) }
    }

    pub(crate) fn refresh_now(&self) {
        refresh(&self.client, self.file.as_deref());
    }
}

impl Drop for Refresher {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _has_panicked = thread.join();
        }
    }
}

/// Gives the client the addresses of all replicas, and the access file too if that is for its
/// cluster. Returns false if the replica doesn't answer.
fn refresh(client: &Client, file: Option<&Path>) -> bool {
    let request = MembersRequest { consistency: Consistency::LOCAL, ..MembersRequest::default() };
    let working = client.preferred();
    let Ok(answer) = client.call_on(&working, &CLUSTER_MEMBERS, &request, MEMBERS_TIMEOUT) else {
        return false;
    };
    let members = client_addresses(&answer.members);
    client.learn(&members);
    let _may_stay = file.and_then(|path| update(path, client, &members, &working));
    true
}

/// Returns the addresses at which other machines can call these replicas.
pub(super) fn client_addresses(members: &[Member]) -> Vec<String> {
    let is_all_interfaces =
        |address: &str| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
    let addresses = members.iter().map(|member| member.client_address.clone());
    addresses.filter(|it| !it.is_empty() && !is_all_interfaces(it)).collect()
}

pub(crate) fn refresh_login(client: &Client) {
    refresh(client, lookup::login_path().as_deref());
}

/// Changes only a private file of this user, as `gridctl` writes them for users.
fn update(path: &Path, client: &Client, members: &[String], working: &String) -> Option<()> {
    let about =
        path.symlink_metadata().ok().filter(|it| it.is_file() && it.mode() & 0o777 == 0o600)?;
    let file = AccessFile::read(path).ok()?;
    let is_of_user = file.token.as_ref().is_none_or(|token| token.kind() == Some(TokenKind::User));
    if about.uid() != rustix::process::geteuid().as_raw() || !is_of_user {
        return None;
    }
    let config = client.config();
    let is_known = config.endpoints.iter().any(|endpoint| file.endpoints.contains(endpoint));
    let endpoints = merged(&file.endpoints, members, working);
    if !is_known
        || file.trust.is_none()
        || file.trust != config.trust
        || endpoints == file.endpoints
    {
        return None;
    }
    replace_private(path, AccessFile { endpoints, ..file }.to_json().as_bytes()).ok()
}

/// An address that no member has may be that of a removed replica, or a tunnel. So it stays, and
/// comes last if the address of a member is `working`.
fn merged(known: &[String], members: &[String], working: &String) -> Vec<String> {
    let new = members.iter().filter(|address| !known.contains(address));
    let mut all = Vec::from_iter(known.iter().chain(new).cloned());
    if members.contains(working) {
        all.sort_by_key(|address| !members.contains(address));
    }
    all.truncate(LOGIN_ENDPOINTS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_replica_comes_last_and_a_tunnel_that_works_stays_first() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        assert_eq!(merged(&list("old b"), &list("b c"), &"b".to_owned()), list("b c old"));
        assert_eq!(merged(&list("tunnel"), &list("b"), &"tunnel".to_owned()), list("tunnel b"));
    }
}
