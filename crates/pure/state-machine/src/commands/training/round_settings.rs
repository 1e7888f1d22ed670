//! Checks the settings of a train job's rounds: minimum, deadline, extensions and shortfall. Each
//! refusal names the field.

use raftgrid_proto::limits::PROCESSES_MAX;
use raftgrid_proto::platforms::{ANY, MIXED, PORTABLE, SAME};
use raftgrid_proto::v1::TrainSpec;

use crate::error::Fault;
use crate::limits::{EXTENSIONS_MAX, ROUND_DEADLINE_MS_MAX, ROUND_DEADLINE_MS_MIN};
use crate::reply::invalid;
use crate::round_policy::{FAIL, PAUSE};

/// Checks the settings. The quorum must have been checked before.
pub(crate) fn check(train: &TrainSpec) -> Result<(), Fault> {
    let quorum = if train.quorum == 0 { train.shards } else { train.quorum };
    if train.min_contributions > quorum {
        let why = format!("must be at most the quorum of {quorum}, is {}", train.min_contributions);
        return Err(invalid("spec.train.min_contributions", why));
    }
    if !["", PAUSE, FAIL].contains(&train.on_shortfall.as_str()) {
        let why = format!("must be {PAUSE} or {FAIL}, is \"{}\"", train.on_shortfall);
        return Err(invalid("spec.train.on_shortfall", why));
    }
    if !["", MIXED, SAME, PORTABLE, ANY].contains(&train.platform.as_str()) {
        let why =
            format!("must be {MIXED}, {SAME}, {PORTABLE} or {ANY}, is \"{}\"", train.platform);
        return Err(invalid("spec.train.platform", why));
    }
    if train.processes > PROCESSES_MAX {
        return Err(invalid(
            "spec.train.processes",
            format!("must be at most {PROCESSES_MAX}, is {}", train.processes),
        ));
    }
    if train.extensions_max > EXTENSIONS_MAX {
        let why = format!("must be at most {EXTENSIONS_MAX}, is {}", train.extensions_max);
        return Err(invalid("spec.train.extensions_max", why));
    }
    if train.round_deadline_ms == 0 {
        let unused = [
            ("min_contributions", train.min_contributions != 0 && train.sites.is_empty()),
            ("extensions_max", train.extensions_max != 0),
            ("on_shortfall", !train.on_shortfall.is_empty()),
        ];
        return match unused.iter().find(|(_, given)| *given) {
            Some((field, _)) => {
                Err(invalid(&format!("spec.train.{field}"), "needs spec.train.round_deadline_ms"))
            }
            None => Ok(()),
        };
    }
    if !(ROUND_DEADLINE_MS_MIN..=ROUND_DEADLINE_MS_MAX).contains(&train.round_deadline_ms) {
        let why = format!(
            "must be 0 (no deadline) or {ROUND_DEADLINE_MS_MIN} to {ROUND_DEADLINE_MS_MAX}, is {}",
            train.round_deadline_ms
        );
        return Err(invalid("spec.train.round_deadline_ms", why));
    }
    Ok(())
}
