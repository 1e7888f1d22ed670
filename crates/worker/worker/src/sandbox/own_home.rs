//! The home folder of a task that can't write the real one. It has links to what the task sees of
//! the real one, so `~/data` works, and programs can still create their own settings and caches.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use super::view::{Access, View};
use super::{Method, Sandbox};
use crate::files::folders;

/// Fills the folder `own` with links into the folder `real`.
pub(super) fn make(sandbox: &Sandbox, real: &Path, own: &Path) -> io::Result<()> {
    folders::make_private(own)?;
    for entry in fs::read_dir(real).into_iter().flatten().flatten() {
        let path = entry.path();
        let target = own.join(entry.file_name());
        if is_closed(sandbox, &path) {
            make(sandbox, &path, &target)?;
        } else if is_seen(&sandbox.view, &path) {
            symlink(&path, &target)?;
        }
    }
    Ok(())
}

fn is_seen(view: &View, path: &Path) -> bool {
    path.canonicalize().is_ok_and(|real| view.access(&real) != Access::None)
}

/// Whether the task sees a part of a folder, and can't create anything directly in it.
fn is_closed(sandbox: &Sandbox, folder: &Path) -> bool {
    let own = sandbox.view.access(folder);
    let mut inside = sandbox.view.below(folder);
    match (own, sandbox.method) {
        (Access::None, _) => inside.any(|access| access != Access::None),
        (_, Method::Landlock) => inside.any(|access| access < own),
        (_, Method::Mounts) => false,
    }
}
