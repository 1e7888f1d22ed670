//! Remembers which files in an absolute checkpoint folder are the job's. People may keep theirs
//! there, too.

use std::collections::BTreeMap;

use raftgrid_trees::{Entry, Kind};
use serde::{Deserialize, Serialize};

use super::listing::Entries;

/// The writer of a file, as far as the record knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Author {
    /// A restore, or any process while an attempt ran.
    Job,
    Person,
    /// It has changed after the last look of a worker that was killed.
    Unknown,
}

/// The files and links of a folder at a member's last look, with their ctimes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    of_job: BTreeMap<String, i64>,
    of_people: BTreeMap<String, i64>,
    /// The program had ended before that look.
    is_closed: bool,
}

impl Record {
    pub(super) fn author(&self, path: &str, entry: &Entry) -> Author {
        let has = |files: &BTreeMap<String, i64>| files.get(path) == Some(&entry.changed_ns);
        if has(&self.of_job) {
            Author::Job
        } else if self.is_closed || has(&self.of_people) {
            Author::Person
        } else {
            Author::Unknown
        }
    }

    /// Whether a person has deleted this file.
    pub(super) fn misses(&self, path: &str, present: &Entries) -> bool {
        self.is_closed && self.of_job.contains_key(path) && !present.contains_key(path)
    }

    /// Returns the record for the time of a restore. Whatever changes from now on may be the job's.
    pub fn opened(&self, present: &Entries) -> Self {
        let of = |author: Author| {
            let own = files(present).filter(|(path, entry)| self.author(path, entry) == author);
            own.map(|(path, entry)| (path.clone(), entry.changed_ns)).collect()
        };
        Self { of_job: of(Author::Job), of_people: of(Author::Person), is_closed: false }
    }

    /// Returns the record after a look. `is_closed` says whether the program has ended.
    pub fn updated(&self, present: &Entries, is_closed: bool) -> Self {
        let all = files(present).map(|(path, entry)| (path.clone(), entry.changed_ns));
        let (of_people, of_job) = all.partition(|(path, at)| self.of_people.get(path) == Some(at));
        Self { of_job, of_people, is_closed }
    }
}

fn files(present: &Entries) -> impl Iterator<Item = (&String, &Entry)> {
    present.iter().filter(|(_, entry)| entry.kind != Kind::Folder)
}
