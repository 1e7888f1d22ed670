//! Transfers leadership before a replica stops, so that the cluster needs no election.

use std::time::Duration;

use crossbeam::channel::bounded;
use raftgrid_raft_driver::Role;
use slog::{Logger, info, warn};

use crate::server::replica::Replica;

/// How long to wait for the new leader. After that, the other replicas elect one.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

impl Replica {
    /// Transfers leadership to the voter that is most up to date, if this replica leads. Blocks for
    /// a few seconds at most.
    pub fn transfer_leadership(&self, logger: &Logger) {
        let status = self.handle().status();
        if status.role != Role::Leader || status.conf.voters.len() < 2 {
            return;
        }
        let (sender, outcome) = bounded(1);
        self.handle().transfer_leadership(
            None,
            Box::new(move |result| {
                let _ = sender.send(result);
            }),
        );
        match outcome.recv_timeout(TRANSFER_TIMEOUT) {
            Ok(Ok(to)) => info!(logger, "leadership handed over"; "to" => to),
            Ok(Err(error)) => warn!(logger, "failed to hand over leadership"; "cause" => %error),
            Err(_) => {
                warn!(
                    logger,
                    "failed to hand over leadership";
                    "cause" => "no replica took over in time"
                )
            }
        }
    }
}
