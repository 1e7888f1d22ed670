//! Chooses a user for the tasks of each group, so that groups can't read each other's files and
//! memory.
//!
//! The group `shared` has the user that the worker was given. Another group has the account
//! `USER-GROUP` if there is one, and else a number that follows from its name. So a group has the
//! same number after a restart and on every machine.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raftgrid_proto::groups::SHARED;
use sha2::{Digest, Sha256};

use super::task_user::TaskUser;
use crate::files::folders;

/// Numbers that neither `useradd`, nor its subordinate ranges, nor systemd give out.
const NUMBERS: Range<u32> = 0x7000_0000..0x7ffe_0000;

pub(crate) struct GroupUsers {
    shared: TaskUser,
    /// A folder with a file for each number that was used, which names its group.
    owners: Mutex<PathBuf>,
    /// Folders that each user must be able to enter.
    entrances: Vec<PathBuf>,
    checked: Mutex<BTreeMap<String, TaskUser>>,
}

impl GroupUsers {
    /// Fails if `shared` can't enter one of `entrances`.
    pub(crate) fn new(
        shared: TaskUser,
        owners: PathBuf,
        entrances: Vec<PathBuf>,
    ) -> io::Result<Self> {
        folders::make_private(&owners)?;
        entrances.iter().try_for_each(|folder| shared.check_reaches(folder))?;
        let checked = Mutex::new(BTreeMap::from([(SHARED.to_owned(), shared.clone())]));
        Ok(Self { shared, owners: Mutex::new(owners), entrances, checked })
    }

    /// Returns the user of a group. Fails rather than give two groups one user.
    pub(crate) fn of(&self, group: &str) -> io::Result<TaskUser> {
        // No lock is held during a probe, because the group's tasks can stop it.
        if let Some(user) = self.checked.lock().get(group) {
            return Ok(user.clone());
        }
        let name = format!("{}-{group}", self.shared.name);
        let user = TaskUser::look_up(&name).map_err(io::Error::other)?.unwrap_or_else(|| {
            let number = number_of(group);
            TaskUser { name, uid: number, gid: number }
        });
        for (kind, number, of_shared) in
            [("user", user.uid, self.shared.uid), ("primary group", user.gid, self.shared.gid)]
        {
            let id = format!("{kind} {number}");
            let owner = if number == of_shared {
                SHARED.to_owned()
            } else {
                claim(&self.owners.lock().join(&id), group)?
            };
            if owner != group {
                let why = format!(
                    "{id} belongs to the group {owner}; give {} an account with numbers of its own",
                    user.name
                );
                return Err(io::Error::other(why));
            }
        }
        self.entrances.iter().try_for_each(|folder| user.check_reaches(folder))?;
        self.checked.lock().insert(group.to_owned(), user.clone());
        Ok(user)
    }
}

fn number_of(group: &str) -> u32 {
    let hash = Sha256::digest(group);
    NUMBERS.start
        + u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]) % (NUMBERS.end - NUMBERS.start)
}

/// Returns the group that has a number. It stays with the first one, because files and processes of
/// a task can outlive the worker.
fn claim(file: &Path, group: &str) -> io::Result<String> {
    if !file.try_exists()? {
        raftgrid_os::durable::replace_private(file, group.as_bytes())?;
    }
    fs::read_to_string(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_with_the_same_number_never_share_it_also_after_a_restart() {
        let mut seen = BTreeMap::new();
        let (first, second) = (0..)
            .map(|at| format!("g{at}"))
            .find_map(|group| Some((seen.insert(number_of(&group), group.clone())?, group)))
            .expect("the numbers are finite");
        let folder = tempfile::tempdir().expect("a folder");
        let shared = TaskUser { name: "no-such-user".to_owned(), uid: 7, gid: 7 };
        let start = || {
            GroupUsers::new(shared.clone(), folder.path().join("users"), Vec::new())
                .expect("writable")
        };

        let user = start().of(&first).expect("it is the first");
        assert!(NUMBERS.contains(&user.uid) && user.gid == user.uid, "{user:?}");
        let restarted = start();
        let refusal = restarted.of(&second).expect_err("the number is taken").to_string();
        assert!(
            refusal.contains(&format!("belongs to the group {first}; give no-such-user-{second}")),
            "{refusal}"
        );
        assert_eq!(restarted.of(&first).ok(), Some(user));
        assert_eq!(restarted.of(SHARED).ok(), Some(shared.clone()));
    }
}
