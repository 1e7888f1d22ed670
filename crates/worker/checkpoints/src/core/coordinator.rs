//! Leads the members of one attempt from their start to their last snapshot. The first member runs
//! it.
//!
//! The reports of the members are from different moments. But each member lists its folder again
//! after it has seen an order. If no listing has changed, all were true when the order was made.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::mutant;
use raftgrid_trees::{Tree, paths};

use super::draft::{Basis, Draft, Need};
use super::gang::Gang;
use super::hazards;
use super::incomplete::Incomplete;
use super::messages::{Answer, End, Order, Plan, Program, Report, Upload};
use super::rules::Rules;
use super::watchdog::Watchdog;
use crate::limits::{LAST_ORDERS_MAX, RETRY_PAUSE_MS};

/// What the coordinator needs from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Commit this snapshot, and call `committed` or `not_committed`.
    Commit(Commit),
    /// Delete the chunks that no snapshot has, before the members get the next plan.
    Discard,
    /// Tell the user why saves aren't being stored. The next checkpoint ends the warning.
    Warn(String),
    /// Tell the user, once for the job.
    Note(String),
    /// Stop the job until its user has changed it.
    Refuse(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    pub tree: Tree,
    pub has_new_checkpoint: bool,
    /// All programs have succeeded, and this is their result.
    pub is_final: bool,
}

/// The draft of the current order.
struct Ordered {
    draft: Draft,
    is_final: bool,
    /// All members have answered, and its saves haven't changed.
    is_confirmed: bool,
}

pub struct Coordinator {
    rules: Rules,
    given: Tree,
    stored: Tree,
    /// The program must read a restored file before it saves.
    must_resume: bool,
    port: u16,
    gang: Gang,
    plan: Option<Plan>,
    /// Follows from the reports and from `stored`. `None` after they have changed.
    draft: Option<Draft>,
    ordered: Option<Ordered>,
    /// The last order that has left chunks without a snapshot.
    abandoned: Option<Draft>,
    serial: u64,
    /// Orders since a program was interrupted.
    last_orders: u32,
    paused_until_ms: u64,
    /// Since when a complete checkpoint has waited for a best model.
    held_since_ms: Option<u64>,
    watchdog: Watchdog,
    /// Whether there has never been a save or a file. A folder that is cleared isn't missing.
    is_folder_missing: bool,
    refusal: Option<String>,
}

impl Coordinator {
    /// `given` is the restored snapshot, or an empty one with the folder's path. `port` goes into
    /// the plan.
    pub fn new(rules: Rules, given: Tree, must_resume: bool, port: u16) -> Self {
        Self {
            rules,
            stored: given.clone(),
            given,
            must_resume,
            port,
            gang: Gang::default(),
            plan: None,
            draft: None,
            ordered: None,
            abandoned: None,
            serial: 0,
            last_orders: 0,
            paused_until_ms: 0,
            held_since_ms: None,
            watchdog: Watchdog::default(),
            is_folder_missing: true,
            refusal: None,
        }
    }

    /// Returns `None` until all members are ready.
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// Call it for the reports in the order in which they were sent, and for the own one last.
    pub fn receive(&mut self, rank: u32, report: &Report) {
        if self.gang.reports.get(&rank) == Some(report) || rank >= self.rules.members {
            return;
        }
        if report.program == Program::Interrupted {
            self.gang.first_interrupted.get_or_insert(rank);
        }
        let before = self.gang.reports.insert(rank, report.clone());
        // A draft costs time for each file, and most reports have only another answer.
        if before.is_none_or(|before| !before.has_same_folder(report)) {
            self.draft = None;
        }
    }

    /// `lost` has the ranks that have no lease any more. `now_ms` is a monotonic time.
    pub fn step(&mut self, now_ms: u64, lost: &BTreeSet<u32>) -> Vec<Action> {
        if let Some(reason) = &self.refusal {
            return vec![Action::Refuse(reason.clone())];
        }
        match &self.plan {
            _ if self.gang.reports.len() < self.rules.members as usize => Vec::new(),
            None => self.start(),
            Some(Plan { end: Some(_), .. }) => Vec::new(),
            Some(Plan { order: Some(_), .. }) => self.collect(now_ms, lost),
            Some(_) if !lost.is_empty() => self.end(End::Interrupted(None)),
            Some(_) => self.watch(now_ms),
        }
    }

    /// Call it when the cluster has accepted an `Action::Commit`.
    pub fn committed(&mut self, commit: Commit) {
        self.refusal = self.finish_order().and_then(|draft| draft.hazards.refusal);
        self.abandoned = None;
        self.stored = commit.tree;
        self.draft = None;
        if commit.has_new_checkpoint {
            self.watchdog = Watchdog::default();
        }
        if commit.is_final {
            self.end(End::Complete);
        }
    }

    /// Call it when a member or the cluster can't store the snapshot. Another one is tried later.
    pub fn not_committed(&mut self, now_ms: u64, why: &str) -> Action {
        self.abandon_order();
        self.paused_until_ms = now_ms + RETRY_PAUSE_MS;
        Action::Warn(format!("saves aren't being stored: {why}"))
    }

    fn plan_mut(&mut self) -> &mut Plan {
        self.plan.get_or_insert_default()
    }

    fn finish_order(&mut self) -> Option<Draft> {
        self.plan.iter_mut().for_each(|plan| plan.order = None);
        self.ordered.take().map(|ordered| ordered.draft)
    }

    fn abandon_order(&mut self) {
        let draft = self.finish_order().filter(|draft| draft.need != Need::None);
        self.abandoned = draft.or(self.abandoned.take());
    }

    fn end(&mut self, end: End) -> Vec<Action> {
        self.abandon_order();
        self.plan_mut().end = Some(end);
        Vec::from_iter(self.abandoned.take().map(|_| Action::Discard))
    }

    fn refuse(&mut self, reason: String) -> Vec<Action> {
        self.abandon_order();
        self.refusal = Some(reason.clone());
        let discard = self.abandoned.take().map(|_| Action::Discard);
        Vec::from_iter(discard.into_iter().chain([Action::Refuse(reason)]))
    }

    fn basis(&self, is_final: bool) -> Basis<'_> {
        Basis { given: &self.given, stored: &self.stored, rules: &self.rules, is_final }
    }

    fn start(&mut self) -> Vec<Action> {
        let first = &self.gang.reports[&0].start;
        let mut starts = self.gang.reports.values().map(|report| &report.start);
        if let Some(other) = starts.clone().find(|start| start.root != first.root) {
            return self.refuse(format!(
                "the checkpoint folder is {} on one machine and {} on another; give all workers \
                 the same --checkpoint-dir, without a link in it",
                first.root, other.root
            ));
        }
        if starts.any(|start| start.newest != first.newest) {
            return self.refuse(format!(
                "only some machines share {}, and they would resume from different checkpoints; \
                 give all of them the same storage, or use a relative path",
                first.root
            ));
        }
        self.plan = Some(Plan { port: self.port, seen: self.gang.seen(), ..Plan::default() });
        Vec::new()
    }

    /// Brings the draft and the plan up to date with the reports. Returns why the job must stop.
    fn update(&mut self) -> Option<String> {
        if self.draft.is_some() {
            return None;
        }
        let listings = self.gang.listings(|report| Some(&report.listing))?;
        let draft = self.basis(self.gang.has_succeeded()).draft(&listings);
        self.plan_mut().seen = self.gang.seen();
        self.draft = Some(draft);
        let is_missing =
            self.stored.newest.is_none() && listings.values().all(|it| it.written.is_empty());
        // A warning of the missing folder must not hide a later one of the first save.
        if self.is_folder_missing && !is_missing {
            self.is_folder_missing = false;
            self.watchdog = Watchdog::default();
        }
        let has_variants =
            |path: &str| self.given.entries.get(path).is_some_and(|it| !it.variants.is_empty());
        hazards::outdated_read(&listings, has_variants)
    }

    /// Don't call it while answers are open. They must still show the parts that a member has of
    /// the ordered saves.
    fn name_remnants(&mut self) {
        if let Some(remnants) = self.draft.as_ref().map(|draft| draft.remnants.clone()) {
            self.plan_mut().remnants = remnants;
        }
    }

    /// Orders the next snapshot, if one is due.
    fn watch(&mut self, now_ms: u64) -> Vec<Action> {
        let interrupted = self.gang.first_interrupted;
        if interrupted.is_some() && self.last_orders == 0 {
            // The reports of the other members may be older than the last save.
            return self.order(now_ms, Draft::default());
        }
        if interrupted.is_some() && self.last_orders > LAST_ORDERS_MAX {
            return self.end(End::Interrupted(interrupted));
        }
        if let Some(reason) = self.update() {
            return self.refuse(reason);
        }
        self.name_remnants();
        if now_ms < self.paused_until_ms {
            return Vec::new();
        }
        if self.is_due(now_ms) {
            return self.order(now_ms, self.draft.clone().unwrap_or_default());
        }
        if self.gang.has_succeeded() {
            self.end(End::Complete);
            let root = &self.given.root;
            return vec![Action::Warn(format!("the program has written nothing to {root}"))];
        }
        if interrupted.is_some() {
            return self.end(End::Interrupted(interrupted));
        }
        self.explain(now_ms)
    }

    /// A checkpoint waits for a best model that is under way, because its state may count on that.
    fn is_due(&mut self, now_ms: u64) -> bool {
        let Some(draft) = &self.draft else { return false };
        let is_interrupted = self.gang.first_interrupted.is_some();
        let byproduct = draft.hazards.byproduct.as_ref().filter(|_| !self.gang.has_succeeded());
        match (draft.need, byproduct) {
            (Need::Checkpoint, Some(why)) => {
                let held_ms = now_ms - *self.held_since_ms.get_or_insert(now_ms);
                let is_under_way = matches!(why, Incomplete::NotQuiet(_) | Incomplete::Open(_));
                let may_go_on = !(why.is_evidence() || (is_interrupted && is_under_way));
                may_go_on && (is_interrupted || held_ms > 2 * self.rules.short_quiet_ms())
            }
            (Need::Backlog, _) => !is_interrupted,
            (need, _) => need != Need::None,
        }
    }

    /// Says why no snapshot is due, if saves wait.
    fn explain(&mut self, now_ms: u64) -> Vec<Action> {
        let Some(hazards) = self.draft.as_ref().map(|draft| &draft.hazards) else { return vec![] };
        if let Some(reason) = self.watchdog.check(now_ms, &self.rules, hazards) {
            return self.refuse(reason);
        }
        let why = match hazards.obstacle.as_ref().or(hazards.byproduct.as_ref()) {
            _ if self.is_folder_missing => {
                format!("the program hasn't created {} yet", self.given.root)
            }
            Some(why) => why.to_string(),
            None => {
                self.watchdog.note_idle(now_ms, &self.rules);
                return Vec::new();
            }
        };
        self.warn_if_late(now_ms, &why)
    }

    fn warn_if_late(&mut self, now_ms: u64, why: &str) -> Vec<Action> {
        Vec::from_iter(self.watchdog.warn_if_late(now_ms, &self.rules, why).map(Action::Warn))
    }

    fn order(&mut self, now_ms: u64, draft: Draft) -> Vec<Action> {
        self.serial += 1;
        self.last_orders += u32::from(self.gang.first_interrupted.is_some());
        self.held_since_ms = None;
        if draft.need == Need::Checkpoint {
            self.watchdog.note_waiting(now_ms);
            self.watchdog.note_complete_save();
        }
        self.plan_mut().order = Some(Order { serial: self.serial, wanted: draft.wanted() });
        // Another try of the same saves uses the chunks that are there.
        let is_useless = |old: &mut Draft| draft.need != Need::None && !old.has_same_saves(&draft);
        let discard =
            self.abandoned.take_if(is_useless).filter(|_| !mutant::on("folder_chunks_stay"));
        let is_final = self.gang.has_succeeded();
        self.ordered = Some(Ordered { draft, is_final, is_confirmed: false });
        Vec::from_iter(discard.map(|_| Action::Discard))
    }

    /// Waits for the answers to the order, and then for the uploads.
    fn collect(&mut self, now_ms: u64, lost: &BTreeSet<u32>) -> Vec<Action> {
        let is_awaited = |rank: &u32| {
            let answer = self.gang.reports.get(rank).and_then(|it| answer_to(self.serial, it));
            answer.is_none_or(|answer| answer.upload == Upload::Running)
        };
        if lost.iter().any(is_awaited) {
            return self.end(End::Interrupted(None));
        }
        if let Some(reason) = self.update() {
            return self.refuse(reason);
        }
        let need = self.ordered.as_ref().map_or(Need::None, |ordered| ordered.draft.need);
        let has_ended = self.gang.has_succeeded() || self.gang.first_interrupted.is_some();
        let is_urgent = |draft: &Draft| draft.need == Need::Checkpoint || has_ended;
        if need == Need::Backlog && self.draft.as_ref().is_some_and(is_urgent) {
            self.abandon_order();
            return self.watch(now_ms);
        }
        match self.confirm() {
            None => Vec::new(),
            Some(false) => {
                self.abandon_order();
                match need {
                    Need::Checkpoint => self.warn_if_late(now_ms, OVERWRITTEN),
                    Need::None | Need::Backlog | Need::News => Vec::new(),
                }
            }
            Some(true) => {
                self.name_remnants();
                self.commit_if_uploaded(now_ms)
            }
        }
    }

    /// Returns whether the order is still good, or `None` until all members have answered.
    fn confirm(&mut self) -> Option<bool> {
        if self.ordered.as_ref()?.is_confirmed {
            return Some(true);
        }
        // To copy the listings costs more than this check.
        self.gang.reports.values().try_for_each(|it| answer_to(self.serial, it).map(drop))?;
        let listings = self.gang.listings(|it| Some(&answer_to(self.serial, it)?.listing))?;
        let mut ordered = self.ordered.take()?;
        ordered.is_confirmed = ordered.draft.need != Need::None
            && self.basis(ordered.is_final).confirm(&mut ordered.draft, &listings);
        self.plan_mut().has_saved |= ordered.is_confirmed && ordered.draft.need == Need::Checkpoint;
        Some(self.ordered.insert(ordered).is_confirmed)
    }

    fn commit_if_uploaded(&mut self, now_ms: u64) -> Vec<Action> {
        let Some(Ordered { draft, is_final, .. }) = &self.ordered else { return Vec::new() };
        let has_new_checkpoint = draft.need == Need::Checkpoint;
        let has_resumed = self.gang.reports.values().any(|report| report.has_resumed);
        if (has_new_checkpoint || draft.replaces_weights) && self.must_resume && !has_resumed {
            return self.refuse(why_not_resumed(&self.given));
        }
        let mut uploads = BTreeMap::new();
        for (rank, report) in &self.gang.reports {
            match answer_to(self.serial, report).map(|answer| &answer.upload) {
                Some(Upload::Done(files)) => drop(uploads.insert(*rank, files)),
                Some(Upload::Failed(why)) => return vec![self.not_committed(now_ms, &why.clone())],
                Some(Upload::Running) | None => {}
            }
        }
        if uploads.len() < self.gang.reports.len() {
            return Vec::new();
        }
        let find = |rank: u32, path: &str| uploads.get(&rank)?.get(path);
        let tree = self.basis(*is_final).complete(draft, &find);
        let is_change =
            |it: &Tree| draft.need != Need::Backlog || it.entries != self.stored.entries;
        let Some(tree) = tree.filter(is_change) else {
            self.abandon_order();
            if has_new_checkpoint {
                return self.warn_if_late(now_ms, OVERWRITTEN);
            }
            self.paused_until_ms = now_ms + RETRY_PAUSE_MS;
            return Vec::new();
        };
        let is_final = *is_final && draft.hazards.refusal.is_none();
        let commit = Action::Commit(Commit { tree, has_new_checkpoint, is_final });
        draft.hazards.notes.iter().cloned().map(Action::Note).chain([commit]).collect()
    }
}

const OVERWRITTEN: &str = "the program overwrites or deletes them before they are copied";

fn answer_to(serial: u64, report: &Report) -> Option<&Answer> {
    report.answer.as_ref().filter(|answer| answer.serial == serial)
}

fn why_not_resumed(given: &Tree) -> String {
    let newest = paths::shown(given.newest.as_deref().unwrap_or_default());
    format!(
        "the program has saved without reading the restored checkpoint {newest}, so it began again \
         from zero; give it the arguments that make it resume, as in --resume-args=\"--resume \
         {{checkpoint}}\""
    )
}
