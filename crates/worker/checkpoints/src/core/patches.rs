//! Carries a member's reports as differences, so that the bytes grow only with the changes.
//!
//! A reader may miss any message but the last. So each message repeats the patches that the reader
//! hasn't acknowledged.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::listing::{Listing, Seen, Stamp, Written};
use super::messages::{Answer, Program, Report, Start, Upload};
use crate::limits::PATHS_IN_FLIGHT_MAX;

/// The new value of each key that differs. `None` removes the key.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct MapPatch<V>(BTreeMap<String, Option<V>>);

impl<V: Clone + PartialEq> MapPatch<V> {
    fn between(old: &BTreeMap<String, V>, new: &BTreeMap<String, V>) -> Self {
        let gone = old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), None));
        let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
        Self(changed.map(|(key, value)| (key.clone(), Some(value.clone()))).chain(gone).collect())
    }

    fn apply(&self, map: &mut BTreeMap<String, V>) {
        for (key, value) in &self.0 {
            match value {
                Some(value) => map.insert(key.clone(), value.clone()),
                None => map.remove(key),
            };
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListingPatch {
    clock: Stamp,
    written: MapPatch<Written>,
    deleted: MapPatch<Seen>,
    replaced: MapPatch<Seen>,
    late_reads: MapPatch<Stamp>,
    shapes: MapPatch<u32>,
}

impl ListingPatch {
    fn between(old: &Listing, new: &Listing) -> Self {
        Self {
            clock: new.clock,
            written: MapPatch::between(&old.written, &new.written),
            deleted: MapPatch::between(&old.deleted, &new.deleted),
            replaced: MapPatch::between(&old.replaced, &new.replaced),
            late_reads: MapPatch::between(&old.late_reads, &new.late_reads),
            shapes: MapPatch::between(&old.shapes, &new.shapes),
        }
    }

    fn apply(&self, listing: &mut Listing) {
        listing.clock = self.clock;
        self.written.apply(&mut listing.written);
        self.deleted.apply(&mut listing.deleted);
        self.replaced.apply(&mut listing.replaced);
        self.late_reads.apply(&mut listing.late_reads);
        self.shapes.apply(&mut listing.shapes);
    }

    fn paths(&self) -> usize {
        self.written.0.len() + self.deleted.0.len() + self.replaced.0.len()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum AnswerPatch {
    Same,
    Gone,
    Progress(Upload),
    /// Its listing is a difference from the new listing of the report.
    New {
        serial: u64,
        listing: ListingPatch,
        upload: Upload,
    },
}

impl AnswerPatch {
    fn between(old: Option<&Answer>, report: &Report) -> Self {
        let Some(new) = &report.answer else { return Self::Gone };
        match old.filter(|old| old.serial == new.serial && old.listing == new.listing) {
            Some(old) if old.upload == new.upload => Self::Same,
            Some(_) => Self::Progress(new.upload.clone()),
            None => Self::New {
                serial: new.serial,
                listing: ListingPatch::between(&report.listing, &new.listing),
                upload: new.upload.clone(),
            },
        }
    }

    fn apply(&self, report: &mut Report) {
        match self {
            Self::Same => {}
            Self::Gone => report.answer = None,
            Self::Progress(upload) => {
                report.answer.iter_mut().for_each(|answer| answer.upload.clone_from(upload));
            }
            Self::New { serial, listing: patch, upload } => {
                let mut listing = report.listing.clone();
                patch.apply(&mut listing);
                report.answer = Some(Answer { serial: *serial, listing, upload: upload.clone() });
            }
        }
    }

    fn paths(&self) -> usize {
        let files = |it: &Upload| if let Upload::Done(files) = it { files.len() } else { 0 };
        match self {
            Self::Same | Self::Gone => 0,
            Self::Progress(upload) => files(upload),
            Self::New { listing, upload, .. } => listing.paths() + files(upload),
        }
    }
}

/// Turns one report of a member into the next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Patch {
    /// Counts from 1.
    version: u64,
    /// `None` if it is the same.
    start: Option<Start>,
    program: Program,
    seen_while_running: Seen,
    has_resumed: bool,
    listing: ListingPatch,
    answer: AnswerPatch,
}

/// Has a member's report as far as the patches have come.
#[derive(Debug, Default)]
pub struct Inbox {
    report: Report,
    version: u64,
}

impl Inbox {
    /// Returns the version to acknowledge. It is 0 before the first report.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Applies a message. Returns the report if it is a new one.
    pub fn receive(&mut self, message: &[Patch]) -> Option<&Report> {
        let before = self.version;
        message.iter().for_each(|patch| self.apply(patch));
        (self.version > before).then_some(&self.report)
    }

    fn apply(&mut self, patch: &Patch) {
        if patch.version != self.version + 1 {
            return;
        }
        self.version = patch.version;
        let report = &mut self.report;
        patch.start.iter().for_each(|start| report.start.clone_from(start));
        report.program = patch.program;
        report.seen_while_running.clone_from(&patch.seen_while_running);
        report.has_resumed = patch.has_resumed;
        patch.listing.apply(&mut report.listing);
        patch.answer.apply(report);
    }
}

/// Makes the patches of one member.
#[derive(Debug, Default)]
pub struct Outbox {
    /// What the reader has after all patches.
    sent: Inbox,
    unacknowledged: VecDeque<Patch>,
}

impl Outbox {
    /// Returns the version of the newest patch.
    pub fn version(&self) -> u64 {
        self.sent.version
    }

    /// Adds a patch if the report has changed. Returns false if the reader must catch up first,
    /// because the next message would repeat too much.
    pub fn push(&mut self, report: &Report) -> bool {
        let paths = |patch: &Patch| 1 + patch.listing.paths() + patch.answer.paths();
        if self.unacknowledged.iter().map(paths).sum::<usize>() > PATHS_IN_FLIGHT_MAX {
            return false;
        }
        let old = &self.sent.report;
        if self.sent.version > 0 && old == report {
            return true;
        }
        let patch = Patch {
            version: self.sent.version + 1,
            start: (old.start != report.start).then(|| report.start.clone()),
            program: report.program,
            seen_while_running: report.seen_while_running.clone(),
            has_resumed: report.has_resumed,
            listing: ListingPatch::between(&old.listing, &report.listing),
            answer: AnswerPatch::between(old.answer.as_ref(), report),
        };
        self.sent.apply(&patch);
        self.unacknowledged.push_back(patch);
        true
    }

    /// Returns what brings the reader up to date.
    pub fn message(&mut self) -> &[Patch] {
        self.unacknowledged.make_contiguous()
    }

    /// Call it with the version of the reader's `Inbox`.
    pub fn acknowledge(&mut self, version: u64) {
        self.unacknowledged.retain(|patch| patch.version > version);
    }
}

#[cfg(test)]
mod tests;
