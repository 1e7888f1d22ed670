//! The newest report of each member.

use std::collections::BTreeMap;

use super::listing::{Listing, Listings, Seen};
use super::messages::{Program, Report};

#[derive(Default)]
pub(super) struct Gang {
    pub(super) reports: BTreeMap<u32, Report>,
    /// The rank of the first report with an interrupted program.
    pub(super) first_interrupted: Option<u32>,
}

impl Gang {
    pub(super) fn has_succeeded(&self) -> bool {
        self.reports.values().all(|report| report.program == Program::Succeeded)
    }

    pub(super) fn seen(&self) -> Seen {
        Seen(self.reports.values().map(|report| report.listing.clock).collect())
    }

    /// Returns one listing for each disk, or `None` if a report has none.
    pub(super) fn listings(&self, of: impl Fn(&Report) -> Option<&Listing>) -> Option<Listings> {
        let mut listings = Listings::new();
        let mut first_ranks = BTreeMap::new();
        for (rank, report) in &self.reports {
            let mut listing = of(report)?.clone();
            self.forget_false_quiet(*rank, &mut listing);
            let first = *first_ranks.entry(&report.start.storage).or_insert(*rank);
            match listings.get_mut(&first) {
                Some(shared) => add_open_files(shared, listing),
                None => drop(listings.insert(first, listing)),
            }
        }
        Some(listings)
    }

    /// The other programs go on for a while after one has failed. They are quiet because they wait.
    fn forget_false_quiet(&self, rank: u32, listing: &mut Listing) {
        let others = self.reports.iter().filter(|(other, _)| **other != rank).map(|(_, it)| it);
        for failed in others.filter(|report| report.program == Program::Interrupted) {
            for written in listing.written.values_mut() {
                let is_true = |at: &u64| failed.seen_while_running.includes(rank, *at);
                written.signs.quiet_at = written.signs.quiet_at.filter(is_true);
            }
        }
    }
}

/// Members that share storage list the same files, so only the first one's listing counts. But on a
/// network file system, only the writer's machine sees that a file is open.
fn add_open_files(shared: &mut Listing, other: Listing) {
    shared.written.extend(other.written.into_iter().filter(|(_, it)| it.signs.is_open));
}
