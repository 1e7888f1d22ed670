//! What each member of a gang does with its folder: it reports its changes, and obeys the plan.
//!
//! Its caller repeats these steps: `may_have_open_files`, `look`, send the `report`, `obey`.

use std::collections::BTreeSet;
use std::io;

use super::disk::Disk;
use super::listing::{Entries, Seen};
use super::messages::{Answer, Plan, Program, Report, Start, Upload, Wanted};
use super::rules::Rules;
use super::share::Share;
pub use super::tracker::Moment;
use super::tracker::Tracker;

/// What the caller must do with its upload. It has at most one.
#[derive(Debug, PartialEq, Eq)]
pub enum Duty {
    Continue,
    /// Cancel it, and delete its copies.
    Cancel,
    /// Cancel it, and start one with these files.
    Start(Vec<Wanted>),
}

pub struct Member {
    rank: u32,
    tracker: Tracker,
    report: Report,
    /// Rises whenever the report may have changed.
    revision: u64,
    /// The current look needs no scan.
    is_idle: bool,
    /// Of the order that it carries out.
    serial: Option<u64>,
    /// The progress of that order, from before the current look. `None` while files are copied.
    upload: Option<Upload>,
    /// From the newest plan.
    seen: Seen,
    seen_while_running: Seen,
}

impl Member {
    /// Call it after the restore, and before the program starts.
    pub fn start(
        disk: &mut dyn Disk,
        rank: u32,
        share: &Share,
        start: Start,
        rules: &Rules,
    ) -> io::Result<Self> {
        let mut tracker = Tracker::start(disk, share, start.newest.as_deref(), rules)?;
        let listing = tracker.first_look(disk)?.clone();
        Ok(Self {
            rank,
            tracker,
            report: Report { start, listing, ..Report::default() },
            revision: 1,
            is_idle: false,
            serial: None,
            upload: None,
            seen: Seen::default(),
            seen_while_running: Seen::default(),
        })
    }

    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Returns a number that stays the same only while the report does. It is never 0.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Call it just before the program starts. To serve files to other members isn't to resume.
    pub fn forget_reads(&mut self, disk: &mut dyn Disk) {
        self.tracker.forget_reads(disk);
    }

    /// Makes the next look scan the folder. The kernel doesn't announce every change.
    pub fn expect_changes(&mut self) {
        self.tracker.expect_changes();
    }

    /// Whether the last look has found the folder unchanged without a scan.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Returns the content of the folder at the last look.
    pub fn present(&self) -> &Entries {
        self.tracker.present()
    }

    /// Call it when the program was frozen. It has been quiet, but that proves nothing.
    pub fn restart_quiet_times(&mut self, now_ms: u64) {
        self.tracker.restart_quiet_times(now_ms);
    }

    /// Begins a look. Returns whether `look` needs the open files, which cost time to find.
    /// `upload` is the progress of the upload, once its files are copied.
    pub fn may_have_open_files(
        &mut self,
        disk: &mut dyn Disk,
        now_ms: u64,
        upload: Option<Upload>,
    ) -> io::Result<bool> {
        self.upload = upload;
        self.is_idle = self.tracker.is_idle(disk, now_ms) && !self.must_answer();
        Ok(self.must_answer() || (!self.is_idle && self.tracker.is_being_written(disk)?))
    }

    /// Notes only the progress of the upload. Returns false if the report needs a look instead.
    pub fn skip_look(&mut self, program: Program, upload: Option<Upload>) -> bool {
        self.upload = upload;
        if self.must_answer() || program != self.report.program {
            return false;
        }
        self.revision += u64::from(self.answer());
        true
    }

    fn must_answer(&self) -> bool {
        self.upload.is_some() && self.report.answer.as_ref().map(|it| it.serial) != self.serial
    }

    /// Brings the report up to date.
    pub fn look(
        &mut self,
        disk: &mut dyn Disk,
        moment: Moment,
        program: Program,
        open: &BTreeSet<String>,
    ) -> io::Result<()> {
        self.is_idle &= program == Program::Running;
        if !self.is_idle {
            let listing = self.tracker.look(disk, moment, open)?;
            if self.report.listing != *listing {
                self.report.listing = listing.clone();
                self.revision += 1;
            }
        }
        let has_other_answer = self.answer();
        let has_resumed = self.tracker.has_resumed();
        let is_same = (self.report.has_resumed, self.report.program) == (has_resumed, program);
        self.revision += u64::from(has_other_answer || !is_same);
        self.report.has_resumed = has_resumed;
        self.report.program = program;
        match program {
            Program::Interrupted => {
                self.report.seen_while_running = self.seen_while_running.clone()
            }
            Program::Running | Program::Succeeded => self.seen_while_running = self.seen.clone(),
        }
        Ok(())
    }

    /// The first listing after the copy stays in the answer, because the program may then go on.
    /// Returns whether the answer has changed.
    fn answer(&mut self) -> bool {
        let Some((serial, upload)) = self.serial.zip(self.upload.take()) else {
            return self.report.answer.take().is_some();
        };
        match self.report.answer.as_mut().filter(|answer| answer.serial == serial) {
            Some(answer) if answer.upload == upload => return false,
            Some(answer) => answer.upload = upload,
            None => {
                let listing = self.report.listing.clone();
                self.report.answer = Some(Answer { serial, listing, upload });
            }
        }
        true
    }

    pub fn obey(&mut self, disk: &mut dyn Disk, plan: &Plan, now_ms: u64) -> Duty {
        self.seen.clone_from(&plan.seen);
        self.tracker.hear(&plan.seen, plan.has_saved);
        let reported = plan.seen.0.get(self.rank as usize).copied().unwrap_or_default();
        for top in plan.remnants.get(&self.rank).into_iter().flatten() {
            self.tracker.delete_remnant(disk, top, reported, now_ms);
        }
        let serial = plan.order.as_ref().map(|order| order.serial);
        if std::mem::replace(&mut self.serial, serial) == serial {
            return Duty::Continue;
        }
        match &plan.order {
            Some(order) => Duty::Start(order.wanted.get(&self.rank).cloned().unwrap_or_default()),
            None => Duty::Cancel,
        }
    }
}
