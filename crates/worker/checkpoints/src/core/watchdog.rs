//! Tells the user why saves aren't being stored, and stops a job that mixes all its saves.

use std::collections::BTreeSet;

use super::hazards::Hazards;
use super::incomplete::Incomplete;
use super::partition::Place;
use super::rules::Rules;
use crate::limits::{EVIDENCE_MS, MIXED_SAVES_MAX, QUIET_TIMES_OF_PATIENCE};

/// It watches the time from one stored checkpoint to the next.
#[derive(Default)]
pub(super) struct Watchdog {
    /// Since when a save has been waiting.
    waiting_since_ms: Option<u64>,
    /// Since when no save has been waiting.
    idle_since_ms: Option<u64>,
    has_warned: bool,
    /// The current evidence of a mixed save, and since when it holds.
    evidence: Option<(Incomplete, u64)>,
    /// The mixed saves since the last complete one, and the time of the first.
    mixed: BTreeSet<(Place, Option<u32>)>,
    mixed_since_ms: u64,
}

impl Watchdog {
    /// Returns how long saves have waited.
    pub(super) fn note_waiting(&mut self, now_ms: u64) -> u64 {
        self.idle_since_ms = None;
        now_ms - *self.waiting_since_ms.get_or_insert(now_ms)
    }

    /// A short break doesn't end the wait: a folder is empty for a moment when it is cleared.
    pub(super) fn note_idle(&mut self, now_ms: u64, rules: &Rules) {
        if now_ms - *self.idle_since_ms.get_or_insert(now_ms) >= rules.quiet_ms {
            self.waiting_since_ms = None;
        }
    }

    pub(super) fn note_complete_save(&mut self) {
        self.mixed.clear();
    }

    /// Returns a warning, once, if saves have waited for too long.
    pub(super) fn warn_if_late(&mut self, now_ms: u64, rules: &Rules, why: &str) -> Option<String> {
        let waited_ms = self.note_waiting(now_ms);
        let is_late = waited_ms > rules.quiet_ms.saturating_mul(QUIET_TIMES_OF_PATIENCE);
        (is_late && !std::mem::replace(&mut self.has_warned, true))
            .then(|| format!("saves aren't being stored: {why}"))
    }

    /// Returns why the job must stop, if it would go on without protection.
    pub(super) fn check(
        &mut self,
        now_ms: u64,
        rules: &Rules,
        hazards: &Hazards,
    ) -> Option<String> {
        let mut found = [&hazards.obstacle, &hazards.byproduct].into_iter().flatten();
        let Some(why) = found.find(|why| why.is_evidence()) else {
            self.evidence = None;
            return None;
        };
        let same = self.evidence.take().filter(|(known, _)| known == why);
        let (_, since_ms) = self.evidence.insert(same.unwrap_or((why.clone(), now_ms)));
        if now_ms - *since_ms < EVIDENCE_MS.min(rules.quiet_ms) {
            return None;
        }
        if self.mixed.is_empty() {
            self.mixed_since_ms = now_ms;
        }
        if self.mixed.len() < MIXED_SAVES_MAX {
            self.mixed.extend(hazards.latest.clone());
        }
        let patience_ms = rules.short_quiet_ms() * QUIET_TIMES_OF_PATIENCE;
        (self.mixed.len() >= MIXED_SAVES_MAX && now_ms - self.mixed_since_ms > patience_ms)
            .then(|| format!("no save can be stored: {why}"))
    }
}
