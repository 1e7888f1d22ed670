//! The flags of a checkpoint folder, and the lines that describe its snapshots.

use raftgrid_checkpoints::core::rules::Rules;
use raftgrid_config::duration;
use raftgrid_proto::checkpoints::snapshots_name;
use raftgrid_proto::v1::{CheckpointStatus, TaskSpec};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::output::ago;
use serde_json::{Value, json};
use structopt::StructOpt;

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, Default, StructOpt)]
pub struct CheckpointFlags {
    /// Folder or file of the program's checkpoints; a restart gets the newest
    #[structopt(long, value_name = "PATH")]
    pub checkpoints: Option<String>,
    #[structopt(flatten)]
    pub rules: CheckpointRules,
}

// Flattened into commands; see `Global`.
#[derive(Clone, Debug, Default, PartialEq, Eq, StructOpt)]
pub struct CheckpointRules {
    /// Arguments to add at a restart; {checkpoint} is the path to resume from
    #[structopt(long, value_name = "WORDS", allow_hyphen_values = true)]
    pub resume_args: Option<String>,
    /// Name of the file that each save writes last, if the format is unknown
    #[structopt(long, value_name = "GLOB")]
    pub checkpoint_marker: Option<String>,
    /// Files or folders that are checkpoints, such as 'step-*' [default: all]
    #[structopt(long, value_name = "GLOB")]
    pub checkpoint_pattern: Option<String>,
    /// Time without a change that ends a save of an unknown format [default: 10s]
    #[structopt(long, value_name = "TIME", parse(try_from_str = duration::parse_ms))]
    pub checkpoint_quiet: Option<u64>,
    /// Also keep every Nth stored checkpoint, as a version of JOB/kept-checkpoints
    #[structopt(long, value_name = "N")]
    pub checkpoint_keep_every: Option<u32>,
    /// The program can resume with another number of ranks
    #[structopt(long)]
    pub resizable: bool,
}

impl CheckpointFlags {
    /// Adds the flags that were given to a spec.
    pub(crate) fn put(&self, spec: &mut TaskSpec) -> Result<()> {
        if let Some(path) = &self.checkpoints {
            spec.mut_checkpoints().path.clone_from(path);
        }
        self.rules.put(spec)
    }
}

impl CheckpointRules {
    pub(crate) fn are_given(&self) -> bool {
        *self != Self::default()
    }

    /// Replaces the rules for which a flag was given.
    pub(crate) fn put(&self, spec: &mut TaskSpec) -> Result<()> {
        if !self.are_given() {
            return Ok(());
        }
        let Some(checkpoints) = spec.checkpoints.as_mut() else {
            let cause = "these flags need a checkpoint folder";
            return Err(Failure::usage(cause, "a new job with --checkpoints PATH"));
        };
        if let Some(text) = &self.resume_args {
            let hint = "--resume-args '--resume {checkpoint}'";
            let open_quote = || Failure::usage("--resume-args has a quote without its end", hint);
            checkpoints.resume_args = shlex::split(text).ok_or_else(open_quote)?.into();
        }
        if let Some(marker) = &self.checkpoint_marker {
            checkpoints.marker.clone_from(marker);
        }
        if let Some(pattern) = &self.checkpoint_pattern {
            checkpoints.pattern.clone_from(pattern);
        }
        checkpoints.quiet_ms = self.checkpoint_quiet.unwrap_or(checkpoints.quiet_ms);
        checkpoints.keep_every = self.checkpoint_keep_every.unwrap_or(checkpoints.keep_every);
        checkpoints.resizable |= self.resizable;
        let invalid = |error| Failure::usage(format!("{error}"), "a glob such as 'step-*'");
        Rules::new(checkpoints, 1, None).map(drop).map_err(invalid)
    }
}

/// Returns the lines of `describe`.
pub(crate) fn lines(status: Option<&CheckpointStatus>) -> Vec<(&'static str, String)> {
    let Some(status) = status else { return Vec::new() };
    let name = snapshots_name(&status.owner);
    let age = ago((status.stored_ms / 1_000).cast_signed());
    let newest = match (status.version, status.newest.as_str()) {
        (0, _) => "none is stored yet".to_owned(),
        (version, "") => format!("{name}@{version}, stored {age}"),
        (version, path) => format!("{path} in {name}@{version}, stored {age}"),
    };
    let warnings = status.notes.iter().chain([&status.warning]);
    let mut lines = vec![("checkpoint", newest)];
    lines.extend(warnings.map(|text| ("warning", text.clone())));
    lines
}

/// Returns null if there is no checkpoint folder.
pub(crate) fn json(status: Option<&CheckpointStatus>) -> Value {
    let Some(status) = status else { return Value::Null };
    json!({
        "artifact": snapshots_name(&status.owner),
        "version": status.version,
        "stored_at_ms": status.stored_ms,
        "newest": status.newest,
        "failures": status.failures,
        "warning": status.warning,
        "notes": status.get_notes(),
    })
}
