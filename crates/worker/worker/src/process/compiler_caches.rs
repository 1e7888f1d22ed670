//! Lets compiled kernels outlive an attempt, without the locks that a killed compiler has left.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::environment::Variables;
use crate::machine::task_user::{TaskUser, act_as};

const EXTENSIONS: &str = "torch_extensions";
const FOLDERS: [(&str, &str); 3] = [
    ("TORCHINDUCTOR_CACHE_DIR", "inductor"),
    ("TRITON_CACHE_DIR", "triton"),
    ("TORCH_EXTENSIONS_DIR", EXTENSIONS),
];

/// By default, the kernels are in the attempt's TMPDIR or its HOME.
///
/// PyTorch keeps the extensions of different Pythons apart only in its own default folder. So they
/// get one folder for each `runtime`: the interpreter or the image.
pub(super) fn add(variables: &mut Variables, cache: &Path, runtime: &str) {
    for (key, name) in FOLDERS {
        let mut folder = cache.join(name);
        if name == EXTENSIONS {
            folder.push(raftgrid_base::hex::encode(&Sha256::digest(runtime)[..8]));
        }
        variables.entry(key.to_owned()).or_insert_with(|| folder.display().to_string());
    }
}

/// Older versions of PyTorch wait for ever while an extension has a file `lock`. Its holder
/// keeps that file open. The other compilers have locks that end with their processes.
pub(super) fn remove_stale_locks(cache: &Path, user: Option<&TaskUser>) {
    let extensions = entries(&cache.join(EXTENSIONS)).flat_map(|runtime| entries(&runtime));
    for lock in extensions.map(|extension| extension.join("lock")) {
        if identity(&lock).is_some_and(|file| !is_open(file) && identity(&lock) == Some(file)) {
            // If it stays, the job is reported as hung.
            let _ = act_as(user, || fs::remove_file(&lock));
        }
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the device and the inode.
fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|it| (it.dev(), it.ino()))
}

fn is_open(file: (u64, u64)) -> bool {
    // The name comes first, because a file on a lost network disk would block.
    let is_lock = |fd: &PathBuf| fs::read_link(fd).is_ok_and(|target| target.ends_with("lock"));
    let open = entries(Path::new("/proc")).flat_map(|process| entries(&process.join("fd")));
    open.filter(is_lock).any(|fd| identity(&fd) == Some(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_without_a_holder_is_removed() {
        let cache = tempfile::tempdir().expect("a folder");
        let mut variables = Variables::new();
        add(&mut variables, cache.path(), "python3");
        let lock_of = |name: &str| {
            let folder = Path::new(&variables["TORCH_EXTENSIONS_DIR"]).join(name);
            fs::create_dir_all(&folder).expect("made");
            (fs::File::create(folder.join("lock")).expect("made"), folder.join("lock"))
        };
        let (_holder, held) = lock_of("fused_adam");
        let (killed, stale) = lock_of("cpu_adam");
        drop(killed);
        remove_stale_locks(cache.path(), None);
        assert!(held.exists() && !stale.exists());
    }
}
