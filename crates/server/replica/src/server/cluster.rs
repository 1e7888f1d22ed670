//! Implements `ports::Cluster`.

use std::sync::Arc;

use crate::ports::{CallError, Callback, Cluster, MemberChange, SnapshotDownload};
use crate::server::replica::Replica;
use raftgrid_proto::v1::{
    LeaderResponse, Member, MembersResponse, Stat, StateResponse, StatsResponse,
};
use raftgrid_raft_driver::{Role, SnapshotError, Status, TransferError};
use raftgrid_state_machine::views;
use raftgrid_telemetry::Registry;

/// A replica, with what its process adds for calls about the cluster.
pub struct ReplicaCluster {
    pub replica: Arc<Replica>,
    pub cluster_id: String,
    /// Version of the program.
    pub version: String,
    /// Updates the gauges of the process, and returns all its metrics. May block.
    pub metrics: Box<dyn Fn() -> Registry + Send + Sync>,
}

impl ReplicaCluster {
    fn status(&self) -> Arc<Status> {
        self.replica.handle().status()
    }
}

fn role_name(status: &Status) -> &'static str {
    match status.role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::Follower if status.learner => "learner",
        Role::Follower => "follower",
    }
}

impl Cluster for ReplicaCluster {
    fn state(&self) -> StateResponse {
        let status = self.status();
        let view = self.replica.view();
        let mut state = StateResponse::new();
        state.set_node_id(status.node);
        state.set_cluster_id(self.cluster_id.clone());
        state.set_role(role_name(&status).to_owned());
        state.set_term(status.term);
        state.set_leader_id(status.leader);
        state.set_leader_address(self.replica.client_address(status.leader));
        state.set_commit_index(status.commit);
        // The digest belongs to the rows of this view, which can be newer than `status.applied`.
        state.set_applied_index(view.position >> 16);
        state.set_last_index(status.last);
        state.set_first_index(status.first);
        state.set_flushed_index(self.replica.flushed_index());
        state.set_version(self.version.clone());
        state.set_lacks_disk_space(
            status.lacks_disk_space || self.replica.proposals.disk_space.latest().0,
        );
        if let Ok(digest) = views::digest(view.rows.as_ref()) {
            state.set_state_digest(digest.to_vec());
        }
        if let Ok(meta) = views::meta(view.rows.as_ref()) {
            state.set_cluster_version(meta.cluster_version);
            state.set_cluster_version_since(meta.version_since);
            state.set_cluster_version_since_ms(meta.version_since_ms);
        }
        state
    }

    fn stats(&self) -> StatsResponse {
        let mut values = (self.metrics)().values();
        // The metrics have this counter only by reason.
        let dropped = self.replica.handle().peer_messages_dropped();
        values.push(("raftgrid_peer_messages_dropped_total".to_owned(), dropped as f64));
        values
            .push(("raftgrid_wall_clock_ms".to_owned(), self.replica.reads.clock.wall_ms() as f64));
        let mut stats = StatsResponse::new();
        for (name, value) in values {
            stats.stats.push(Stat { name, value, ..Stat::default() });
        }
        stats
    }

    fn members(&self) -> MembersResponse {
        let status = self.status();
        let recorded = self.replica.members().unwrap_or_default();
        let conf = &status.conf;
        let voters = conf.voters.iter().chain(&conf.voters_outgoing).map(|node| (*node, "voter"));
        let learners =
            conf.learners.iter().chain(&conf.learners_next).map(|node| (*node, "learner"));
        let mut response = MembersResponse::new();
        for (node, role) in voters.chain(learners) {
            if response.members.iter().any(|member| member.node_id == node) {
                continue;
            }
            let mut member = Member {
                node_id: node,
                role: role.to_owned(),
                leader: node == status.leader,
                ..Default::default()
            };
            if let Some(row) = recorded
                .iter()
                .chain(&self.replica.bootstrap_members)
                .find(|row| row.node_id == node)
            {
                member.set_raft_address(row.raft_address.clone());
                member.set_client_address(row.client_address.clone());
                member.set_http_url(row.http_url.clone());
            }
            if let Some((_, matched, active)) =
                status.progress.iter().find(|(of, _, _)| *of == node)
            {
                member.set_match_index(*matched);
                member.set_recently_active(*active);
            }
            let version = if node == status.node {
                Some(self.replica.cluster_version_max)
            } else {
                self.replica.versions.reported_by(node)
            };
            member.set_cluster_version(version.unwrap_or(0));
            response.members.push(member);
        }
        response
    }

    fn leader(&self) -> LeaderResponse {
        let status = self.status();
        let mut response = LeaderResponse::new();
        response.set_node_id(status.leader);
        response.set_term(status.term);
        response.set_address(self.replica.client_address(status.leader));
        response
    }

    fn leader_and_term(&self) -> (u64, u64) {
        let status = self.status();
        (status.leader, status.term)
    }

    fn snapshot(&self, done: Callback<u64>) {
        self.replica.handle().snapshot_now(Box::new(move |snapshot| {
            done(match snapshot {
                Ok(meta) => Ok(meta.index),
                Err(SnapshotError::Busy) => {
                    Err(CallError::Busy("a snapshot is being made".to_owned()))
                }
                Err(SnapshotError::Stopped) => {
                    Err(CallError::Unavailable("this replica is shutting down".to_owned()))
                }
                Err(SnapshotError::Failed(cause)) => Err(CallError::Internal(cause)),
            });
        }));
    }

    fn open_snapshot(&self, min_index: u64) -> Result<Box<dyn SnapshotDownload>, CallError> {
        self.replica.open_snapshot(min_index)
    }

    fn change_member(&self, change: MemberChange, done: Callback<u64>) {
        self.replica.membership().change(change, done);
    }

    fn transfer(&self, to: u64, done: Callback<()>) {
        let to = (to != 0).then_some(to);
        self.replica.handle().transfer_leadership(
            to,
            Box::new(move |result| {
                done(match result {
                    Ok(_) => Ok(()),
                    Err(TransferError::NotLeader { leader }) => {
                        Err(CallError::NotLeader { leader })
                    }
                    Err(TransferError::Refused { reason }) => Err(CallError::Precondition(reason)),
                    Err(error @ (TransferError::TimedOut | TransferError::Stopped)) => {
                        Err(CallError::Unavailable(error.to_string()))
                    }
                });
            }),
        );
    }

    fn verify_leader(&self, done: Callback<u64>) {
        self.replica.handle().read(Box::new(move |index| {
            done(index.map_err(|error| match error {
                raftgrid_raft_driver::ReadError::NotLeader { leader } => {
                    CallError::NotLeader { leader }
                }
                other => CallError::Unavailable(other.to_string()),
            }));
        }));
    }

    fn keep_read_lease(&self, term: u64) -> bool {
        self.replica.reads.keep_lease(term)
    }

    fn barrier(&self, done: Callback<u64>) {
        self.verify_leader(done);
    }

    fn set_time(&self, unix_ms: u64, done: Callback<(u64, u64)>) {
        self.replica.proposals().set_time(unix_ms, done);
    }
}
