//! Leads the members of one attempt from their start to their last snapshot. The first member runs
//! it.
//!
//! The reports of the members are from different moments. But each member lists its folder again
//! after it has seen an order. If no listing has changed, all were true when the order was made.

use std::collections::{BTreeMap, BTreeSet};

use super::draft::{Basis, Draft};
use super::listing::Listing;
use super::manifest::Manifest;
use super::messages::{Answer, End, Order, Plan, Program, Report, Upload};
use super::paths;
use super::rules::Rules;
use crate::limits::{LAST_ORDERS_MAX, QUIET_TIMES_BEFORE_WARNING, RETRY_PAUSE_MS};

/// What the coordinator needs from the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Commit this snapshot, and call `committed` or `not_committed`.
    Commit { manifest: Manifest, has_new_checkpoint: bool },
    /// Tell the user why saves aren't being stored. The next checkpoint ends the warning.
    Warn(String),
    /// Tell the user, once for the job.
    Note(String),
    /// Stop the job until its user has changed it.
    Refuse(String),
}

pub struct Coordinator {
    rules: Rules,
    given: Manifest,
    stored: Manifest,
    /// The program must read a restored file before it saves.
    must_resume: bool,
    port: u16,
    plan: Option<Plan>,
    /// Belongs to the order of the plan.
    draft: Option<Draft>,
    is_final: bool,
    serial: u64,
    /// Orders since a program was interrupted.
    last_orders: u32,
    paused_until_ms: u64,
    /// Since when a save has been waiting, without a new checkpoint in between.
    waiting_since_ms: Option<u64>,
    has_warned: bool,
    is_folder_missing: bool,
}

impl Coordinator {
    /// `given` is the restored snapshot, or an empty one with the folder's path. `port` goes into
    /// the plan.
    pub fn new(rules: Rules, given: Manifest, must_resume: bool, port: u16) -> Self {
        Self {
            rules,
            stored: given.clone(),
            given,
            must_resume,
            port,
            plan: None,
            draft: None,
            is_final: false,
            serial: 0,
            last_orders: 0,
            paused_until_ms: 0,
            waiting_since_ms: None,
            has_warned: false,
            is_folder_missing: false,
        }
    }

    /// Returns `None` until all members are ready.
    pub fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// `reports` has the newest report of each rank that has sent one. `lost` has the ranks whose
    /// leases have ended. `now_ms` is a monotonic time.
    pub fn step(
        &mut self,
        now_ms: u64,
        reports: &BTreeMap<u32, Report>,
        lost: &BTreeSet<u32>,
    ) -> Vec<Action> {
        let reports: Option<Vec<&Report>> =
            (0..self.rules.members).map(|rank| reports.get(&rank)).collect();
        let Some(reports) = reports else { return Vec::new() };
        match &self.plan {
            None => self.start(&reports),
            Some(Plan { end: Some(_), .. }) => Vec::new(),
            Some(Plan { order: Some(_), .. }) => self.collect(now_ms, &reports, lost),
            Some(_) if !lost.is_empty() => self.end(End::Interrupted(None)),
            Some(_) => self.watch(now_ms, &reports),
        }
    }

    /// Call it when the cluster has accepted the manifest of `Action::Commit`.
    pub fn committed(&mut self, manifest: Manifest) {
        let draft = self.finish_order().unwrap_or_default();
        self.stored = manifest;
        self.plan.get_or_insert_default().deleted = draft.deleted;
        if draft.has_new_checkpoint {
            self.waiting_since_ms = None;
            self.has_warned = false;
        }
        if self.is_final {
            self.end(End::Complete);
        }
    }

    /// Whether all programs have succeeded, and the current snapshot is their last one.
    pub fn is_final(&self) -> bool {
        self.is_final
    }

    /// Call it when a member or the cluster can't store the snapshot. Another one is tried later.
    pub fn not_committed(&mut self, now_ms: u64, why: &str) -> Action {
        self.finish_order();
        self.paused_until_ms = now_ms + RETRY_PAUSE_MS;
        Action::Warn(format!("saves aren't being stored: {why}"))
    }

    fn finish_order(&mut self) -> Option<Draft> {
        self.plan.get_or_insert_default().order = None;
        self.draft.take()
    }

    fn end(&mut self, end: End) -> Vec<Action> {
        self.finish_order();
        self.plan.get_or_insert_default().end = Some(end);
        Vec::new()
    }

    fn basis(&self) -> Basis<'_> {
        Basis { given: &self.given, stored: &self.stored, rules: &self.rules }
    }

    fn start(&mut self, reports: &[&Report]) -> Vec<Action> {
        let root = &self.given.root;
        if let Some(other) = reports.iter().find(|report| report.root != *root) {
            return vec![Action::Refuse(format!(
                "the checkpoint folder is {root} on one machine and {} on another; give all \
                 workers the same --checkpoint-dir, without a link in it",
                other.root
            ))];
        }
        self.plan = Some(Plan { port: self.port, ..Plan::default() });
        Vec::new()
    }

    /// Orders the next snapshot, if one is due.
    fn watch(&mut self, now_ms: u64, reports: &[&Report]) -> Vec<Action> {
        let interruption = first_interruption(reports);
        let first_interrupted = interruption.map(|(_, rank)| rank);
        let is_interrupted = first_interrupted.is_some();
        if is_interrupted && self.last_orders == 0 {
            // The reports of the other members may be older than the last save.
            return self.order(Draft::default(), true);
        }
        if is_interrupted && self.last_orders > LAST_ORDERS_MAX {
            return self.end(End::Interrupted(first_interrupted));
        }
        if now_ms < self.paused_until_ms {
            return Vec::new();
        }
        self.is_final = reports.iter().all(|report| report.program == Program::Succeeded);
        let mut listings = distinct_listings(reports, reports.iter().map(|report| &report.listing));
        if let Some((at_ns, _)) = interruption {
            forget_quiet_after(at_ns, self.rules.quiet_ms, &mut listings);
        }
        let draft = self.basis().draft(&listings, self.is_final);
        if draft.is_due {
            self.waiting_since_ms.get_or_insert(now_ms);
            return self.order(draft, is_interrupted);
        }
        if self.is_final {
            self.end(End::Complete);
            let root = &self.given.root;
            return vec![Action::Warn(format!("the program has written nothing to {root}"))];
        }
        if is_interrupted {
            return self.end(End::Interrupted(first_interrupted));
        }
        if self.note_whether_folder_is_missing(&listings) {
            let why = format!("the program hasn't created {} yet", self.given.root);
            return self.warn_if_late(now_ms, why).into_iter().collect();
        }
        let Some(why) = draft.obstacle else {
            self.waiting_since_ms = None;
            return Vec::new();
        };
        self.warn_if_late(now_ms, why).into_iter().collect()
    }

    /// A warning of the missing folder must not hide a later one of the first save.
    fn note_whether_folder_is_missing(&mut self, listings: &[Listing]) -> bool {
        let is_missing =
            self.stored.newest.is_none() && listings.iter().all(|it| it.written.is_empty());
        if self.is_folder_missing != is_missing {
            self.waiting_since_ms = None;
            self.has_warned = false;
        }
        self.is_folder_missing = is_missing;
        is_missing
    }

    fn warn_if_late(&mut self, now_ms: u64, why: impl std::fmt::Display) -> Option<Action> {
        let waited_ms = now_ms - *self.waiting_since_ms.get_or_insert(now_ms);
        let is_late = waited_ms > self.rules.quiet_ms.saturating_mul(QUIET_TIMES_BEFORE_WARNING);
        if !is_late || self.has_warned {
            return None;
        }
        self.has_warned = true;
        Some(Action::Warn(format!("saves aren't being stored: {why}")))
    }

    fn order(&mut self, draft: Draft, is_interrupted: bool) -> Vec<Action> {
        self.serial += 1;
        self.last_orders += u32::from(is_interrupted);
        let order = Order { serial: self.serial, wanted: draft.wanted.clone() };
        self.plan.get_or_insert_default().order = Some(order);
        self.draft = Some(draft);
        Vec::new()
    }

    /// Waits for the answers to the order, and then for the uploads.
    fn collect(&mut self, now_ms: u64, reports: &[&Report], lost: &BTreeSet<u32>) -> Vec<Action> {
        let answers: Vec<Option<&Answer>> = reports
            .iter()
            .map(|report| report.answer.as_ref().filter(|answer| answer.serial == self.serial))
            .collect();
        let is_awaited = |rank: &u32| match answers.get(*rank as usize) {
            Some(Some(answer)) => answer.upload == Upload::Running,
            Some(None) => true,
            None => false,
        };
        if lost.iter().any(is_awaited) {
            return self.end(End::Interrupted(None));
        }
        let Some(answers) = answers.into_iter().collect::<Option<Vec<&Answer>>>() else {
            return Vec::new();
        };
        let Some(draft) = self.draft.as_ref().filter(|draft| draft.is_due) else {
            self.finish_order();
            return Vec::new();
        };
        let listings = distinct_listings(reports, answers.iter().map(|answer| &answer.listing));
        if !self.basis().is_unchanged(draft, &listings) {
            self.finish_order();
            let why = "the program overwrites or deletes them before they are copied";
            return self.warn_if_late(now_ms, why).into_iter().collect();
        }
        let has_resumed = reports.iter().any(|report| report.has_resumed);
        let has_saved = draft.has_new_checkpoint || draft.replaces_weights;
        if has_saved && self.must_resume && !has_resumed {
            return vec![Action::Refuse(self.why_not_resumed())];
        }
        match completed(draft, &answers) {
            Upload::Running => Vec::new(),
            Upload::Failed(why) => vec![self.not_committed(now_ms, &why)],
            Upload::Done(entries) => {
                let manifest = Manifest { entries, ..draft.manifest.clone() };
                let has_new_checkpoint = draft.has_new_checkpoint;
                let mut actions = notes(draft, reports);
                actions.push(Action::Commit { manifest, has_new_checkpoint });
                actions
            }
        }
    }

    fn why_not_resumed(&self) -> String {
        let newest = paths::shown(self.given.newest.as_deref().unwrap_or_default());
        format!(
            "the program has saved without reading the restored checkpoint {newest}, so it began \
             again from zero; give it the arguments that make it resume, as in \
             --resume-args=\"--resume {{checkpoint}}\""
        )
    }
}

/// Returns when the first program was interrupted, and its rank.
fn first_interruption(reports: &[&Report]) -> Option<(i64, u32)> {
    let time_and_rank = |(rank, report): (u32, &&Report)| match report.program {
        Program::Interrupted(at_ns) => Some((at_ns, rank)),
        Program::Running | Program::Succeeded => None,
    };
    (0..).zip(reports).filter_map(time_and_rank).min()
}

/// The other programs go on for a while after one has failed. They are quiet because they wait.
fn forget_quiet_after(at_ns: i64, quiet_ms: u64, listings: &mut [Listing]) {
    let quiet_ns = i64::try_from(quiet_ms.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
    for written in listings.iter_mut().flat_map(|listing| listing.written.values_mut()) {
        written.signs.is_quiet &= written.entry.modified_ns.saturating_add(quiet_ns) <= at_ns;
    }
}

/// Returns the entries of the snapshot when all members have uploaded their files.
fn completed(draft: &Draft, answers: &[&Answer]) -> Upload {
    let mut entries = draft.manifest.entries.clone();
    let mut is_running = false;
    for answer in answers {
        match &answer.upload {
            Upload::Running => is_running = true,
            Upload::Failed(why) => return Upload::Failed(why.clone()),
            Upload::Done(files) => entries.extend(files.clone()),
        }
    }
    if is_running { Upload::Running } else { Upload::Done(entries) }
}

/// Returns what may differ from a run on shared storage.
fn notes(draft: &Draft, reports: &[&Report]) -> Vec<Action> {
    let mut notes = Vec::new();
    if draft.conflict.is_some() {
        let text = "several machines write the same file; only the one of the lowest rank is kept";
        notes.push(Action::Note(text.to_owned()));
    }
    let has_several_disks = reports.iter().any(|report| report.storage != reports[0].storage);
    if draft.names_best && has_several_disks {
        let text = "only the first machine has the weights of the best checkpoint; with \
                    load_best_model_at_end, the saved model is right, but a final evaluation on \
                    several machines is wrong";
        notes.push(Action::Note(text.to_owned()));
    }
    notes
}

/// Members that share storage list the same files, so only the first one's listing counts. But on a
/// network file system, only the writer's machine sees that a file is open.
fn distinct_listings<'a>(
    reports: &[&Report],
    listings: impl Iterator<Item = &'a Listing>,
) -> Vec<Listing> {
    let mut distinct: Vec<Listing> = Vec::new();
    for (report, listing) in reports.iter().zip(listings) {
        let first = reports.iter().position(|other| other.storage == report.storage);
        let Some(shared) = first.and_then(|first| distinct.get_mut(first)) else {
            distinct.push(listing.clone());
            continue;
        };
        for (path, written) in listing.written.iter().filter(|(_, it)| it.signs.is_open) {
            shared.written.insert(path.clone(), written.clone());
        }
        distinct.push(Listing::default());
    }
    distinct
}
