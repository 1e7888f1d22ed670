//! Whether the model of a train job is reproducible. The verdict covers all rounds that the model
//! comes from, also those of the job's origin.

use raftgrid_proto::v1::{Comparisons, Finding, FindingKind, JobRow};

use crate::read;
use crate::round_policy::RoundPolicy;
use crate::rows::{Rows, RowsError};

/// Counts the steps that were computed twice, in the job and before its origin.
pub(crate) fn comparisons(rows: &dyn Rows, job_row: &JobRow) -> Result<Comparisons, RowsError> {
    let job = job_row.get_job();
    let mut all = read::origin(rows, job_row)?.unwrap_or_default().take_comparisons();
    all.equal += job.compared;
    all.within_tolerance += job.within_tolerance;
    all.different += job.mismatches;
    Ok(all)
}

/// Returns why the settings or the machines of the job don't give equal results.
pub(crate) fn why_irreproducible(job_row: &JobRow) -> Option<String> {
    let job = job_row.get_job();
    if job.get_spec().get_train().private {
        return Some("the job is private, so its random numbers are secret".to_owned());
    }
    let operation = &job.nondeterministic_operation;
    if !operation.is_empty() && job.within_tolerance == 0 {
        return Some(format!("the script uses {operation}, which has no deterministic kernel"));
    }
    let note = &job.platform_difference;
    if !note.is_empty() && job.within_tolerance == 0 {
        return Some(format!("platform fingerprints differ: {note}"));
    }
    RoundPolicy::from_job(job_row).check_deterministic().err().map(|why| why.0)
}

/// Returns yes, within tolerance, no or unverified, and the reason.
pub(super) fn reproducible(
    job_row: &JobRow,
    all: &Comparisons,
    findings: &[Finding],
) -> (&'static str, String) {
    let job = job_row.get_job();
    if !job.get_spec().has_train() {
        return ("unverified", "not a train job".to_owned());
    }
    if let Some(why) = why_not(job_row, findings) {
        return ("no", why);
    }
    if all.within_tolerance > 0 {
        let mut why = format!("{} results differed in their bits", all.within_tolerance);
        if all.within_tolerance == job.within_tolerance {
            let tolerance = job.get_spec().get_train().tolerance;
            let largest = job.largest_distance;
            why += &format!(", by at most {largest:.1e}; the tolerance is {tolerance:e}");
        }
        return ("within tolerance", why);
    }
    if job.compared == 0 && all.equal > 0 {
        let why = format!("no step since round {} was computed twice", job.first_round);
        return ("unverified", why);
    }
    if job.compared == 0 && job.pins_shards {
        return (
            "unverified",
            "no trainer has restarted, so no step was computed twice".to_owned(),
        );
    }
    if job.compared == 0 {
        let why = "no (round, shard) was computed twice; see the job's `verify`";
        return ("unverified", why.to_owned());
    }
    if job.first_round > 0 && all.equal == job.compared {
        let why = format!("no step before round {} was computed twice", job.first_round);
        return ("unverified", why);
    }
    let results = if all.equal == 1 { "result was" } else { "results were" };
    ("yes", format!("{} {results} computed twice, with equal bytes; none differed", all.equal))
}

fn why_not(job_row: &JobRow, findings: &[Finding]) -> Option<String> {
    let job = job_row.get_job();
    let first = |kind| findings.iter().find(|finding| finding.kind == kind);
    if let Some(mismatch) = first(FindingKind::FINDING_MISMATCH) {
        let tolerance = job.get_spec().get_train().tolerance;
        let largest = job.largest_distance;
        let beyond = format!(
            "; the largest relative distance is {largest:.1e}, and the tolerance {tolerance:e}"
        );
        return Some(mismatch.text.clone() + if largest > tolerance { &beyond } else { "" });
    }
    let inherited = first(FindingKind::FINDING_IRREPRODUCIBLE)
        .filter(|finding| finding.round < job.first_round)
        .map(|finding| format!("in round {}, before its origin: {}", finding.round, finding.text));
    why_irreproducible(job_row).or(inherited)
}
