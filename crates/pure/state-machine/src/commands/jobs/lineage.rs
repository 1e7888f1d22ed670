//! The lines that tell where a job comes from, and how it was changed.

use raftgrid_proto::v1::{Job, JobSpec};

use super::job_phase::phase_name;
use crate::limits::LINEAGE_MAX;
use crate::machine::Machine;
use crate::text_limits::{cut, short_hex};
use crate::versions::WHOLE_RESULTS;

/// Adds the line of a resume. It keeps the earlier command, which the job's spec has lost.
pub(super) fn add_resume(machine: &Machine<'_>, job: &mut Job, old: &Job) {
    let spec = old.get_spec();
    let phase = phase_name(old.phase);
    let event = match spec.has_train() {
        true => format!("{phase} after {} rounds, and resumed", old.rounds_committed),
        false => format!("{phase}, and resumed"),
    };
    add(job, event, spec);
    if job.get_spec().task_data != spec.task_data
        && machine.has_version(WHOLE_RESULTS)
        && let Some(line) = job.lineage.last_mut()
    {
        *line += &format!("; before: {}", cut(&String::from_utf8_lossy(&spec.task_data)));
    }
}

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
