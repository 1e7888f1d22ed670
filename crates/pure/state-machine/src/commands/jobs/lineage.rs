//! The lines that tell where a train job comes from, and how it was changed.

use raftgrid_proto::v1::{Job, JobSpec};

use crate::limits::LINEAGE_MAX;
use crate::text_limits::short_hex;

/// Adds a line about an event, with the differences from the spec before it.
pub(super) fn add(job: &mut Job, mut line: String, old: &JobSpec) {
    let spec = job.get_spec();
    let train = spec.get_train();
    let old_train = old.get_train();
    if train.rounds != old_train.rounds {
        line += &format!(", up to round {}", train.rounds);
    }
    if spec.bundle_digest != old.bundle_digest {
        line += &format!(
            ", with the code {} instead of {}",
            short_hex(&spec.bundle_digest),
            short_hex(&old.bundle_digest)
        );
    }
    if spec.task_data != old.task_data {
        line += ", with other arguments or inputs";
    }
    if train.seed != old_train.seed {
        line += &format!(
            ", with the seed {} instead of {}, which reorders the rows of that epoch",
            train.seed, old_train.seed
        );
    }
    if train.platform != old_train.platform {
        line += &format!(", on the platform {}", train.platform);
    }
    if job.lineage.len() >= LINEAGE_MAX {
        job.lineage.remove(0);
    }
    job.lineage.push(line);
}
