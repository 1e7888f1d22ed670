//! The error of a command: one line that says what failed, why, and what to try.

use std::fmt;
use std::io::Write;
use std::process::ExitCode;

use raftgrid_client::ClientError;

/// Exit status of a command that was tried and failed.
pub const FAILED: u8 = 1;
/// Exit status of a wrong command line.
pub const WRONG_USAGE: u8 = 2;
/// Exit status after Ctrl-C.
pub const INTERRUPTED: u8 = 130;

/// Why a command ends without success.
#[derive(Debug)]
pub struct Failure {
    cause: String,
    hint: String,
    status: u8,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// `cause` says what failed and why. `hint` is a command or an action, and is printed after
    /// "try: ".
    pub fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into(), status: FAILED }
    }

    /// A mistake in the command line or in a file that it names.
    pub fn usage(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(cause, hint).with_status(WRONG_USAGE)
    }

    pub fn interrupted() -> Self {
        Self::new("interrupted", "").with_status(INTERRUPTED)
    }

    /// The same failure with another exit status.
    pub fn with_status(self, status: u8) -> Self {
        Self { status, ..self }
    }

    /// Puts the file, or whatever the failure is about, before the cause.
    pub fn about(mut self, what: impl fmt::Display) -> Self {
        self.cause = format!("{what}: {}", self.cause);
        self
    }

    /// The exit status.
    pub fn status(&self) -> u8 {
        self.status
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let one_line = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        write!(out, "{}", one_line(&self.cause))?;
        if self.hint.is_empty() {
            return Ok(());
        }
        write!(out, "; try: {}", one_line(&self.hint))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        use ClientError as E;
        let again = "the same command again";
        match error {
            E::Endpoints(cause) => {
                Failure::usage(format!("invalid endpoints: {cause}"), "--endpoints HOST:PORT[,HOST:PORT…]")
            }
            E::Unavailable { endpoints, waited_ms, cause, .. } => Failure::new(
                format!("no replica at {endpoints} served the call within {waited_ms} ms ({cause})"),
                "gridctl cluster status (or gridctl dev status), or a longer --timeout",
            ),
            E::Deadline(cause) => Failure::new(
                format!("no answer in time: {cause}"),
                "gridctl job ls or gridctl task ls, which show whether it took effect",
            ),
            E::Invalid(cause) => Failure::new(format!("the request is invalid: {cause}"), "correct that field"),
            E::NotFound(cause) => {
                let hint = match noun(&cause) {
                    _ if cause.starts_with("replica ") => "gridctl member list".to_owned(),
                    Some((noun, _)) => format!("gridctl {noun} ls"),
                    None => "gridctl job ls".to_owned(),
                };
                Failure::new(cause, hint)
            }
            E::AlreadyExists(what) => Failure::new(format!("it exists already: {what}"), "another name or id"),
            E::StaleLease(cause) => Failure::new(
                format!("the lease was lost: {cause}"),
                "gridctl task describe ID, which names the attempt that has the task now",
            ),
            E::OutcomeUnknown(cause) => {
                Failure::new(format!("the outcome is no longer known: {cause}"), "look at the state, then decide")
            }
            E::Precondition(cause) => {
                let hint = match noun(&cause) {
                    Some(("queue", name)) => format!("gridctl task ls --queue {name}"),
                    _ if says_what_to_do(&cause) => String::new(),
                    Some((noun, id)) => format!("gridctl {noun} describe {id}"),
                    None => "gridctl cluster status".to_owned(),
                };
                Failure::new(format!("the current state doesn't allow it: {cause}"), hint)
            }
            E::Exhausted(cause) => {
                let hint = if says_what_to_do(&cause) { "" } else { "the same command again, a little later" };
                Failure::new(format!("the cluster is at a limit: {cause}"), hint)
            }
            E::Unimplemented(cause) => Failure::new(
                format!("the cluster doesn't have this call ({cause})"),
                "a newer controld; gridctl cluster status shows versions",
            ),
            E::Denied(cause) => Failure::new(format!("not allowed: {cause}"), "another identity"),
            E::Internal(cause) => Failure::new(format!("the server failed: {cause}"), "its log (gridctl dev status)"),
            E::Bytes(cause) => Failure::new(format!("bytes changed on their way: {cause}"), again),
            E::Io(cause) => Failure::new(format!("failed to read or write a file: {cause}"), "check its path"),
            E::Compacted => Failure::new("the history that was watched is no longer kept", again),
        }
    }
}

/// Returns the noun of `gridctl` and the id that a cause begins with, such as `job digits is done`.
fn noun(cause: &str) -> Option<(&str, &str)> {
    let mut words = cause.split(' ');
    let (noun, id) = (words.next()?, words.next()?);
    ["artifact", "job", "node", "queue", "schedule", "task"].contains(&noun).then_some((noun, id))
}

/// Causes of the cluster end with what to do, as in `task a is suspended; resume it`.
fn says_what_to_do(cause: &str) -> bool {
    cause.contains("; ")
}

/// Returns the exit status of `program`. Prints a failure as a line on standard error.
pub fn exit_code(program: &str, outcome: Result<()>) -> ExitCode {
    let Err(failure) = outcome else { return ExitCode::SUCCESS };
    // If standard error is closed, the status still says that it failed.
    let _closed = writeln!(std::io::stderr(), "{program}: {failure}");
    ExitCode::from(failure.status())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_one_line_with_cause_and_next_step() {
        let failure = Failure::new("script a.py\n does not exist", "ls");
        assert_eq!(failure.to_string(), "script a.py does not exist; try: ls");
        assert_eq!(failure.about("job.toml").to_string(), "job.toml: script a.py does not exist; try: ls");
        let statuses = [Failure::new("x", "y"), Failure::usage("x", "y"), Failure::interrupted()];
        assert_eq!(statuses.map(|failure| failure.status()), [1, 2, 130]);
        assert_eq!(Failure::new("x", "y").with_status(3).status(), 3);
    }

    #[test]
    fn a_refusal_names_a_command_that_helps_or_none() {
        let hint = |error: ClientError| Failure::from(error).hint;
        let refused = |cause: &str| hint(ClientError::Precondition(cause.to_owned()));
        assert_eq!(hint(ClientError::NotFound("artifact net does not exist".to_owned())), "gridctl artifact ls");
        assert_eq!(refused("job a has ended already: it is done"), "gridctl job describe a");
        assert_eq!(refused("queue q has 5 tasks that are not over; cancel them"), "gridctl task ls --queue q");
        assert_eq!(refused("task a is suspended; resume it"), "");
        assert_eq!(refused("3 tasks of job a are still stopping; try again in a moment"), "");
        let full = "there are 1000 schedules, and no more are allowed; delete some";
        assert_eq!(hint(ClientError::Exhausted(full.to_owned())), "");
    }
}
