//! The disk space that a train job needs at least. A job that can't get it fails before its first
//! step, and not hours later.

use raftgrid_aggregation::{Layout, ServerOptimizer};
use raftgrid_fragments::placement;
use raftgrid_proto::aggregators;
use raftgrid_proto::v1::{Job, Optimizer};
use raftgrid_state_machine::limits::RETAIN_ROUNDS_MIN;

use crate::artifacts::store::Artifacts;
use crate::limits::DISK_NEED_BYTES_MIN;
use crate::log::quota;
use crate::ports::CallError;

/// Lower bounds for one replica, in bytes.
#[derive(Debug, PartialEq, Eq)]
struct DiskNeed {
    /// Its fragments of a model and its state, and of the updates and gradients that are kept.
    stored: u64,
    /// The whole files with which a replica sums a round, and makes a checkpoint.
    working: u64,
}

impl DiskNeed {
    fn new(job: &Job, model: &Layout, optimizer: &Optimizer, voters: usize) -> Self {
        let train = job.get_spec().get_train();
        let state =
            ServerOptimizer::from_proto(optimizer).ok().and_then(|it| it.state_layout(model).ok());
        let state = state.map_or(0, |state| state.data_bytes() as u64);
        let model = model.data_bytes() as u64;
        let update = if optimizer.update_bits == 0 {
            model
        } else {
            model * u64::from(optimizer.update_bits) / 32
        };
        // Only the script knows the encoding of its gradients, and the smallest has 4 bits.
        let shards = if train.quorum == 0 { train.shards } else { train.quorum };
        let gradients =
            if aggregators::may_be_workers(job) { 0 } else { u64::from(shards) * model / 8 };
        let rounds = train.rounds.min(RETAIN_ROUNDS_MIN + 1);
        let data_fragments = (voters - placement::failures_survived(voters)).max(1) as u64;
        Self {
            stored: (2 * model + state + rounds * (update + gradients)) / data_fragments,
            working: 2 * model + state + update + gradients,
        }
    }
}

fn gigabytes(bytes: u64) -> String {
    format!("{:.2} GB", bytes as f64 / 1e9)
}

/// Returns why the job doesn't fit this replica's disk or the quotas of the others, or `None` if it
/// may.
pub(super) fn shortage(
    artifacts: &Artifacts,
    job: &Job,
    model: &Layout,
    optimizer: &Optimizer,
) -> Result<Option<String>, CallError> {
    let voters = artifacts.staying_voters()?;
    let DiskNeed { stored, working } = DiskNeed::new(job, model, optimizer, voters.len());
    if stored < DISK_NEED_BYTES_MIN {
        return Ok(None);
    }
    let quotas = quota::bytes_left(artifacts.views.view().0.as_ref(), &voters)?;
    let too_small: Vec<(&u64, &u64)> = quotas.iter().filter(|(_, left)| **left < stored).collect();
    // The disk has 0 free bytes until it is first checked.
    let (_, free) = artifacts.proposals.disk_space.latest();
    let lacking = match too_small.first() {
        Some((node, left)) if voters.len() - too_small.len() < placement::copies(voters.len()) => {
            format!("artifacts.bytes_max leaves {} on replica {node}", gigabytes(**left))
        }
        _ if free != 0 && free < stored + working => {
            format!("replica {} has {} free", artifacts.node, gigabytes(free))
        }
        _ => return Ok(None),
    };
    Ok(Some(format!(
        "the job doesn't fit the disks: with a model of {}, each replica stores at least {}, \
         and the leader needs {} more to sum a round, but {lacking}; free some space, freeze \
         parameters, or use bits=4",
        gigabytes(model.data_bytes() as u64),
        gigabytes(stored),
        gigabytes(working),
    )))
}
