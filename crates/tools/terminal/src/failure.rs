//! The error of a command: one line that says what failed, why, and what to try.

use std::fmt;
use std::io::Write;
use std::process::ExitCode;

pub use raftgrid_base::exit_status::{FAILED, INTERRUPTED, WRONG_USAGE};
use raftgrid_client::{AccessFileError, ClientError, HandshakeProblem};

use crate::output::printable;

/// Why a command ends without success.
#[derive(Debug)]
pub struct Failure {
    cause: String,
    hint: String,
    status: u8,
    /// Set until the command has added its hint.
    refusal: Option<Refusal>,
}

/// The codes of the cluster for which the hint depends on the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NotFound,
    Precondition,
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// `cause` says what failed and why. `hint` is a command or an action, and is printed after
    /// "try: ".
    pub fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into(), status: FAILED, refusal: None }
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

    fn refused(refusal: Refusal, cause: String) -> Self {
        Self { refusal: Some(refusal), ..Self::new(cause, "") }
    }

    /// Adds the hint if the cluster refused with this code. The first hint stays, so that of a verb
    /// wins over that of its noun.
    pub fn with_hint_for(self, refusal: Refusal, hint: impl Into<String>) -> Self {
        if self.refusal != Some(refusal) {
            return self;
        }
        Self { hint: hint.into(), refusal: None, ..self }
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
        let one_line =
            |text: &str| printable(&text.split_whitespace().collect::<Vec<_>>().join(" "));
        write!(out, "{}", one_line(&self.cause))?;
        if self.hint.is_empty() {
            return Ok(());
        }
        write!(out, "; try: {}", one_line(&self.hint))
    }
}

impl From<raftgrid_job_files::Error> for Failure {
    fn from(error: raftgrid_job_files::Error) -> Self {
        Failure::usage(error.cause, error.hint)
    }
}

impl From<ClientError> for Failure {
    #[expect(clippy::too_many_lines, reason = "a table with a message and a hint for each error")]
    fn from(error: ClientError) -> Self {
        use ClientError as E;
        let again = "the same command again";
        if let (Some(problem), E::Unavailable { endpoints, .. }) =
            (error.handshake_problem(), &error)
        {
            return Failure::new(
                format!("no replica at {endpoints} can be used: {problem}"),
                handshake_hint(problem),
            );
        }
        match error {
            E::Endpoints(cause) => Failure::usage(
                format!("invalid endpoints: {cause}"),
                "--endpoints HOST:PORT[,HOST:PORT…]",
            ),
            E::Unavailable { endpoints, waited_ms, cause, .. } => Failure::new(
                format!(
                    "no replica at {endpoints} served the call within {waited_ms} ms ({cause})"
                ),
                "gridctl cluster status (or gridctl dev status), or a longer --timeout",
            ),
            E::Deadline(cause) => Failure::new(
                format!("no answer in time: {cause}"),
                "gridctl job ls or gridctl task ls, which show whether it took effect",
            ),
            E::Invalid(cause) => {
                Failure::new(format!("the request is invalid: {cause}"), "correct that field")
            }
            E::NotFound(cause) => Failure::refused(Refusal::NotFound, cause),
            E::AlreadyExists(what) => {
                Failure::new(format!("it exists already: {what}"), "another name or id")
            }
            E::StaleLease(cause) => Failure::new(
                format!("the lease was lost: {cause}"),
                "gridctl task describe ID, which names the attempt that has the task now",
            ),
            E::OutcomeUnknown(cause) => Failure::new(
                format!("the outcome is no longer known: {cause}"),
                "look at the state, then decide",
            ),
            E::Precondition(cause) => Failure::refused(
                Refusal::Precondition,
                format!("the current state doesn't allow it: {cause}"),
            ),
            E::InUse { cause, needed_by } => Failure::new(cause, in_use_hint(&needed_by)),
            E::Ambiguous(cause) => Failure::new(cause, "one of them"),
            E::Busy(cause) | E::Full(cause) => Failure::new(
                format!("the cluster is at a limit: {cause}"),
                "the same command when it is below the limit",
            ),
            E::RateLimited { cause, .. } => Failure::new(
                format!("gave up waiting for a rate limit: {cause}"),
                "fewer commands at once, or a longer --timeout",
            ),
            E::Unimplemented(cause) => Failure::new(
                format!("the cluster doesn't have this call ({cause})"),
                "a newer controld; gridctl cluster status shows versions",
            ),
            E::Denied(cause) => Failure::new(
                format!("not allowed: {cause}"),
                "gridctl whoami, or gridctl login FILE",
            ),
            E::Internal(cause) => {
                Failure::new(format!("the server failed: {cause}"), "its log (gridctl dev status)")
            }
            E::Bytes(cause) => Failure::new(format!("bytes changed on their way: {cause}"), again),
            E::Io(cause) => {
                Failure::new(format!("failed to read or write a file: {cause}"), "check its path")
            }
            E::Compacted => Failure::new("the history that was watched is no longer kept", again),
        }
    }
}

fn in_use_hint(needed_by: &str) -> String {
    match needed_by.split_once(' ') {
        Some((noun @ ("job" | "task"), id)) => {
            format!("again after that {noun} has ended; gridctl {noun} cancel {id} ends it now")
        }
        Some(("schedule", id)) => {
            format!("gridctl schedule rm {id} first, or change that schedule")
        }
        _ => "again after they have ended; gridctl job ls and gridctl task ls list them".to_owned(),
    }
}

fn handshake_hint(problem: HandshakeProblem) -> &'static str {
    match problem {
        HandshakeProblem::Authority => {
            "a new access file of this cluster, and check this machine's clock"
        }
        HandshakeProblem::ClusterName => {
            "an access file of this cluster, or new certificates (gridctl cluster certs)"
        }
        HandshakeProblem::PortWithoutTls => {
            "--endpoints with the TLS port, or no access file (gridctl logout)"
        }
        HandshakeProblem::Closed => {
            "--access FILE or gridctl login FILE, and check that it is the client port"
        }
    }
}

impl From<AccessFileError> for Failure {
    fn from(error: AccessFileError) -> Self {
        Failure::usage(
            error.to_string(),
            "a file from gridctl user add, or DATA_DIR/admin.json of a replica",
        )
    }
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
        assert_eq!(
            failure.about("job.toml").to_string(),
            "job.toml: script a.py does not exist; try: ls"
        );
        let statuses = [Failure::new("x", "y"), Failure::usage("x", "y"), Failure::interrupted()];
        assert_eq!(statuses.map(|failure| failure.status()), [1, 2, 130]);
        assert_eq!(Failure::new("x", "y").with_status(3).status(), 3);
    }

    #[test]
    fn the_hint_depends_on_the_code_and_not_on_the_message() {
        let hint = |error: ClientError| {
            let failure = Failure::from(error).with_hint_for(Refusal::Precondition, "verb");
            failure
                .with_hint_for(Refusal::NotFound, "list")
                .with_hint_for(Refusal::Precondition, "noun")
                .hint
        };
        for message in ["", "replica 4 does not exist", "task a is suspended; resume it"] {
            assert_eq!(hint(ClientError::NotFound(message.to_owned())), "list");
            assert_eq!(hint(ClientError::Precondition(message.to_owned())), "verb");
            assert_eq!(
                hint(ClientError::Denied(message.to_owned())),
                "gridctl whoami, or gridctl login FILE"
            );
        }
    }
}
