//! Checks the settings of a train job's rounds: minimum, deadline, extensions and shortfall. Each
//! refusal names the field.

use raftgrid_proto::limits::PROCESSES_MAX;
use raftgrid_proto::platforms::{ANY, MIXED, PORTABLE, SAME};
use raftgrid_proto::v1::TrainSpec;

use crate::error::Fault;
use crate::limits::{EXTENSIONS_MAX, ROUND_DEADLINE_MS_MAX, ROUND_DEADLINE_MS_MIN, TRAINERS_MAX};
use crate::reply::invalid;
use crate::round_policy::{FAIL, PAUSE};

/// Checks the spares, and the settings that an elastic job can't have.
pub(crate) fn check_trainers(train: &TrainSpec) -> Result<(), Fault> {
    let has_sites = !train.sites.is_empty();
    if train.tasks() > TRAINERS_MAX {
        let why = format!("must be at most {TRAINERS_MAX}, together with the trainers");
        return Err(invalid("spec.train.spares", why));
    }
    if train.spares > 0 && has_sites {
        return Err(invalid("spec.train.spares", "excludes sites; use more trainers"));
    }
    let why = if !train.elastic {
        return Ok(());
    } else if has_sites || train.private {
        "passes states between shards, so it excludes sites and privacy; use a quorum"
    } else if train.quorum != 0 {
        "waits for all live trainers; leave out the quorum"
    } else if !train.initial_model.is_empty() {
        "needs raftgrid.Run, which makes the first model; leave out initial_model"
    } else if train.trainers > train.shards {
        "needs a shard for each trainer; use spares for further machines"
    } else if train.trainers < train.min_contributions {
        "needs at least as many trainers as min_contributions"
    } else {
        return Ok(());
    };
    Err(invalid("spec.train.elastic", why))
}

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
        let goes_on_without_trainers = train.elastic || !train.sites.is_empty();
        let unused = [
            ("min_contributions", train.min_contributions != 0 && !goes_on_without_trainers),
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
