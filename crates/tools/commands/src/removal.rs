//! What to try after the cluster refused to delete a job or an artifact.

/// Returns how to end the job, task or schedule that `cause` names, as in "job a needs …". Empty
/// for other causes, which say themselves what to do.
///
/// Only the text of a refusal says who needs the object. `tests/jobs.rs` checks that it fits.
pub(crate) fn hint(cause: &str) -> String {
    let Some((user, _)) = cause.split_once(" needs ") else { return String::new() };
    match user.split_once(' ') {
        Some((noun @ ("job" | "task"), name)) => {
            format!("again after that {noun} has ended; gridctl {noun} cancel {name} ends it now")
        }
        Some(("schedule", name)) => format!("gridctl schedule rm {name} first, or change that schedule"),
        _ => "again after they have ended; gridctl job ls and gridctl task ls list them".to_owned(),
    }
}
