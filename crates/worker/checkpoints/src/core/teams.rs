//! Finds evidence that a save mixes two steps, or lacks the files of a member.
//!
//! All ranks run the same code. So if several members write one family of files, such as
//! `shard_0.pt` and `shard_1.pt`, they are a team: each save has a file of each, and all have
//! written theirs equally often.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::mutant;
use raftgrid_trees::{Tree, paths};

use super::incomplete::{Incomplete, Verdict};
use super::listing::Listings;
use super::names;
use super::partition::File;

#[derive(Default)]
pub(super) struct Teams {
    /// The members of each family. Only those with several are here.
    by_family: BTreeMap<String, BTreeSet<u32>>,
    /// The same by the names of files that have a rank in them. They keep those in a copy.
    by_name: BTreeMap<String, BTreeSet<u32>>,
}

/// The names that each member has written in a family.
type Writers = BTreeMap<u32, BTreeSet<String>>;

impl Teams {
    pub(super) fn new(given: &Tree, listings: &Listings) -> Self {
        let mut families = BTreeMap::<String, Writers>::new();
        let mut repeated = BTreeSet::new();
        for (rank, listing) in listings {
            for (shape, count) in &listing.shapes {
                let family = names::family(shape);
                repeated.extend((*count > 1).then(|| family.clone()));
                let own = families.entry(family).or_default().entry(*rank).or_default();
                own.insert(paths::name(shape).to_owned());
            }
        }
        // The program may have changed since the snapshot. Its second save would show that.
        let files = given.entries.iter().filter(|(_, it)| it.entry.file_bytes().is_some());
        for (path, stored) in files.filter(|_| listings.len() > 1) {
            let family = names::family(path);
            let Some(writers) = families.get_mut(&family).filter(|_| !repeated.contains(&family))
            else {
                continue;
            };
            for own in stored.all().filter(|own| listings.contains_key(&own.writer)) {
                writers.entry(own.writer).or_default().insert(names::shape(paths::name(path)));
            }
        }
        let mut teams = Self::default();
        families.into_iter().for_each(|(family, writers)| teams.add(family, &writers));
        teams
    }

    fn add(&mut self, family: String, writers: &Writers) {
        let all_names = BTreeSet::from_iter(writers.values().flatten());
        // `merge` knows when a member no longer writes a name that all have written.
        let have_own_names = all_names.len() == writers.values().map(BTreeSet::len).sum::<usize>();
        if writers.len() < 2 || (!have_own_names && !names::is_in_step(&family.replace('#', "1"))) {
            return;
        }
        let ranks = BTreeSet::from_iter(writers.keys().copied());
        if have_own_names {
            self.by_name.extend(all_names.into_iter().map(|name| (name.clone(), ranks.clone())));
        }
        self.by_family.insert(family, ranks);
    }

    /// Checks the families of a save that have a new file. If it has weights, only those count.
    pub(super) fn check(&self, data: &[File<'_>]) -> Verdict {
        if mutant::on("folder_teams_ignored") {
            return Ok(());
        }
        let has_weights = data.iter().any(|(path, _)| names::has_weights(path));
        let mut families = BTreeMap::<String, Vec<File<'_>>>::new();
        for file in data.iter().filter(|(path, _)| !has_weights || names::has_weights(path)) {
            families.entry(names::family(file.0)).or_default().push(*file);
        }
        for (family, files) in &families {
            let is_new = |(_, version): &&File<'_>| version.is_new() && version.is_written();
            let Some(first) = files.iter().find(is_new) else { continue };
            self.check_all_present(family, *first, files)?;
            check_equal_counts(files)?;
        }
        Ok(())
    }

    fn check_all_present(
        &self,
        family: &str,
        (path, first): File<'_>,
        files: &[File<'_>],
    ) -> Verdict {
        let own_team = self.by_family.get(family).filter(|_| first.origin.is_none());
        let team = own_team.or_else(|| self.by_name.get(&names::shape(paths::name(path))));
        let has_file = |rank: &&u32| {
            let mut own = files.iter().filter(|(_, version)| version.writer() == **rank);
            own.any(|(_, version)| version.is_new() || version.origin.is_some())
        };
        match team.into_iter().flatten().find(|rank| !has_file(rank)) {
            None => Ok(()),
            Some(rank) if own_team.is_some() => {
                Err(Incomplete::LacksMember(path.to_owned(), *rank))
            }
            Some(rank) => Err(Incomplete::Elsewhere(path.to_owned(), *rank)),
        }
    }
}

/// A member may have several ranks, so it compares the lowest and the highest count of each.
fn check_equal_counts(files: &[File<'_>]) -> Verdict {
    let mut by_member = BTreeMap::<u32, (u32, u32, &str)>::new();
    for (index, (path, version)) in files.iter().enumerate() {
        let neighbours = [index.wrapping_sub(1), index + 1].map(|at| files.get(at));
        let is_variant = neighbours.iter().flatten().any(|(other, _)| other == path);
        let Some(writes) = version.writes.filter(|_| version.is_written() || is_variant) else {
            continue;
        };
        let (least, most, _) = by_member.entry(version.writer()).or_insert((writes, writes, path));
        *least = writes.min(*least);
        *most = writes.max(*most);
    }
    let mut all = by_member.values();
    let Some((least, most, first)) = all.next() else { return Ok(()) };
    match all.find(|other| (other.0, other.1) != (*least, *most)) {
        Some((_, _, other)) => Err(Incomplete::Mixed((*first).to_owned(), (*other).to_owned())),
        None => Ok(()),
    }
}
