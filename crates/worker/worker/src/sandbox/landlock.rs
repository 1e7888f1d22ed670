//! Gives this process a view through Landlock.
//!
//! Landlock only grants rights, each for all below a path. So a folder with a stricter rule inside
//! gets rights for each of its other entries. The process can't create entries directly in it.

use std::fs;
use std::io;
use std::path::Path;

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, PathBeneath, PathFd, Ruleset, RulesetAttr,
    RulesetCreated, RulesetCreatedAttr, RulesetStatus,
};

use super::view::{Access, View};

/// The newest rights that are used. A kernel with fewer enforces those that it has.
const RIGHTS: ABI = ABI::V3;

pub(super) fn enter(view: &View) -> io::Result<()> {
    let handled = Ruleset::default().handle_access(AccessFs::from_all(RIGHTS));
    let mut ruleset = handled.and_then(Ruleset::create).map_err(io::Error::other)?;
    grant_below(&mut ruleset, view, Path::new("/"))?;
    // These may be in a folder that can't be listed.
    for (path, _) in view.rules().filter(|(_, access)| *access != Access::None) {
        grant_below(&mut ruleset, view, path)?;
    }
    match ruleset.restrict_self().map_err(io::Error::other)?.ruleset {
        RulesetStatus::NotEnforced => Err(io::Error::other("the kernel has no Landlock")),
        RulesetStatus::FullyEnforced | RulesetStatus::PartiallyEnforced => Ok(()),
    }
}

fn grant_below(ruleset: &mut RulesetCreated, view: &View, path: &Path) -> io::Result<()> {
    let own = view.access(path);
    let everywhere = view.below(path).fold(own, Access::min);
    grant(ruleset, path, everywhere)?;
    if everywhere == own {
        return Ok(());
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        // A link has the rights of its target.
        if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
            grant_below(ruleset, view, &entry.path())?;
        }
    }
    Ok(())
}

fn grant(ruleset: &mut RulesetCreated, path: &Path, access: Access) -> io::Result<()> {
    let mut rights: BitFlags<AccessFs> = match access {
        // Programs list the folders above their files, such as `/`.
        Access::None => AccessFs::ReadDir.into(),
        Access::Read => AccessFs::from_read(RIGHTS),
        // A node of a disk would lead to all its files.
        Access::Write => AccessFs::from_all(RIGHTS) & !AccessFs::MakeBlock,
    };
    if !path.is_dir() {
        rights &= AccessFs::from_file(RIGHTS);
    }
    // Another process may have deleted it.
    let Some(opened) = PathFd::new(path).ok().filter(|_| !rights.is_empty()) else { return Ok(()) };
    ruleset.add_rule(PathBeneath::new(opened, rights)).map(drop).map_err(io::Error::other)
}
