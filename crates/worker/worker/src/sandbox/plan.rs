//! Decides what a confined task sees.
//!
//! No task sees the folders of the worker and of a replica, except its own parts. A guest is the
//! task of another user than the machine's owner. It also sees none of the owner's settings, where
//! programs keep their credentials, and it changes nothing that the owner would later run.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::view::{Access, View};
use super::{Method, Sandbox, own_home};
use crate::config::WorkerConfig;
use crate::files::workspace;
use crate::process::environment::{Variables, inherited};

/// The entries of a home folder that begin with a dot, and have only programs and data.
const TOOLS: &str = ".local/bin .local/lib .local/share/uv/python .local/share/uv/tools .pyenv \
    .conda/envs .venv .venvs .virtualenvs .rustup .cargo/bin .keras/datasets .keras/models";
/// Files in the folder of Hugging Face, beside its caches.
const HUGGING_FACE_SECRETS: [&str; 2] = ["token", "stored_tokens"];
/// Through these, a process lets a service act for it.
const SERVICES: &str = "/run/user /run/dbus /run/systemd/private /run/docker.sock /run/containerd \
    /run/podman /run/munge /run/secrets";
/// Root owns these, so the modes of their files don't protect them.
const SYSTEM: &str = "/bin /boot /etc /lib /lib64 /opt /proc/sys /proc/sysrq-trigger /run/systemd \
    /sbin /sys /usr /var/lib /var/spool";
const SYSTEM_SECRETS: &str =
    "/etc/shadow /etc/shadow- /etc/gshadow /etc/gshadow- /etc/ssh /etc/ssl/private /etc/munge";
/// The home folder that a task gets in place of the real one, inside its `Home`.
pub(crate) const OWN_HOME: &str = "home";

/// The confinement of one attempt.
pub(crate) struct Plan {
    sandbox: Sandbox,
    /// `None` if it has the real one.
    own_home: Option<PathBuf>,
}

impl Plan {
    /// `home` is the attempt's `Home`.
    pub(crate) fn new(
        config: &WorkerConfig,
        method: Method,
        is_guest: bool,
        home: &Path,
    ) -> io::Result<Self> {
        let variables = inherited(&config.pass_env);
        let real_home = variables.get("HOME").and_then(|it| Path::new(it).canonicalize().ok());
        let real_home = real_home.filter(|path| path.parent().is_some());
        let mut view = View::default();
        if is_guest {
            restrict_guest(&mut view, real_home.as_deref(), &variables);
        }
        hide_ours(&mut view, config, is_guest);
        let sandbox = Sandbox { method, is_guest, view };
        let mut own_home = None;
        if let Some(real_home) = real_home.filter(|_| is_guest || method == Method::Landlock) {
            own_home::make(&sandbox, &real_home, own_home.insert(home.join(OWN_HOME)))?;
        }
        Ok(Self { sandbox, own_home })
    }

    /// Returns the sandbox of a process that also needs these paths.
    pub(crate) fn with(&self, writable: &[&Path], readable: &[&Path]) -> Sandbox {
        let mut sandbox = self.sandbox.clone();
        readable.iter().for_each(|path| sandbox.view.add(path, Access::Read));
        writable.iter().for_each(|path| sandbox.view.add(path, Access::Write));
        sandbox
    }

    pub(crate) fn view(&self) -> &View {
        &self.sandbox.view
    }

    pub(crate) fn own_home(&self) -> Option<&Path> {
        self.own_home.as_deref()
    }

    pub(crate) fn add_variables(&self, variables: &mut Variables) {
        let Some(home) = &self.own_home else { return };
        // Without the variable, programs keep their state in the task's own home folder.
        let state = variables.get("XDG_STATE_HOME").map(PathBuf::from);
        let state = state.map(|folder| folder.canonicalize().unwrap_or(folder));
        if state.is_some_and(|folder| self.view().access(&folder) != Access::Write) {
            variables.remove("XDG_STATE_HOME");
        }
        variables.insert("HOME".to_owned(), home.display().to_string());
        if self.sandbox.is_guest {
            // Its library fails if it finds a token that it can't read.
            variables.insert("HF_TOKEN_PATH".to_owned(), home.join(".token").display().to_string());
        }
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Hides the keys, tokens and data of raftgrid, and shows the programs that a task needs.
fn hide_ours(view: &mut View, config: &WorkerConfig, is_guest: bool) {
    let workspaces = workspace::all(&config.checkpoint_dir);
    for path in config.private_dirs.iter().cloned().chain([config.dir.clone()]).chain(workspaces) {
        view.add(path, Access::None);
    }
    if rustix::process::geteuid().is_root() {
        for disk in entries(Path::new("/sys/class/block")) {
            view.add(Path::new("/dev").join(disk.file_name().unwrap_or_default()), Access::None);
        }
    }
    // An environment links to the interpreter that has made it.
    let python = Path::new(&config.python);
    let pythons = [python.to_owned(), python.canonicalize().unwrap_or_default()];
    let prefixes = pythons.iter().filter_map(|python| python.parent()?.parent());
    let programs =
        prefixes.flat_map(|prefix| ["bin", "lib", "pyvenv.cfg"].map(|it| prefix.join(it)));
    for path in programs.chain([config.shim.clone()]).filter_map(|it| it.canonicalize().ok()) {
        if is_guest || view.access(&path) == Access::None {
            view.set(path, Access::Read);
        }
    }
}

fn restrict_guest(view: &mut View, home: Option<&Path>, variables: &Variables) {
    let is_root = rustix::process::geteuid().is_root();
    SERVICES.split_whitespace().for_each(|path| view.add(path, Access::None));
    if is_root {
        SYSTEM.split_whitespace().for_each(|path| view.add(path, Access::Read));
        SYSTEM_SECRETS.split_whitespace().for_each(|path| view.add(path, Access::None));
    }
    let homes = Vec::from_iter(home.into_iter().chain(is_root.then_some(Path::new("/root"))));
    homes.iter().for_each(|home| restrict_home(view, home));
    for (name, value) in variables {
        show_named_folders(view, name, value);
    }
    let named = |name: &str| variables.get(name).map(PathBuf::from);
    let caches = homes.iter().map(|home| home.join(".cache")).chain(named("XDG_CACHE_HOME"));
    for folder in caches.map(|cache| cache.join("huggingface")).chain(named("HF_HOME")) {
        HUGGING_FACE_SECRETS.iter().for_each(|name| view.add(folder.join(name), Access::None));
    }
}

/// A guest reads the data in a home folder, and shares its cache. A file or folder that only its
/// owner may read, such as an access file or a backup, is no data set.
fn restrict_home(view: &mut View, home: &Path) {
    view.add(home, Access::None);
    for path in entries(home) {
        let Ok(found) = fs::symlink_metadata(&path) else { continue };
        let is_setting = path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"."));
        if !is_setting && (found.is_dir() || found.is_file()) && found.mode() & 0o044 != 0 {
            view.add(path, Access::Read);
        } else if is_setting && found.is_symlink() && !path.ends_with(".cache") {
            // Its target may be in a folder that the guest reads.
            hide_target(view, home, &path);
        }
    }
    TOOLS.split_whitespace().for_each(|path| view.add(home.join(path), Access::Read));
    view.add(home.join(".cache"), Access::Write);
}

/// A link to `/dev/null` or to the home folder itself hides nothing.
fn hide_target(view: &mut View, home: &Path, link: &Path) {
    let Ok(target) = link.canonicalize() else { return };
    if !home.starts_with(&target) && (target.is_dir() || target.is_file()) {
        view.set(target, Access::None);
    }
}

/// Lets a guest write the caches that a variable names, and read the folders of a search path.
fn show_named_folders(view: &mut View, name: &str, value: &str) {
    let is_cache = name.contains("CACHE") || ["HF_HOME", "TORCH_HOME"].contains(&name);
    // The folders of XDG have the owner's settings and histories.
    let has_programs =
        name.ends_with("PATH") || (name.ends_with("_HOME") && !name.starts_with("XDG_"));
    if !is_cache && !has_programs {
        return;
    }
    let folders = std::env::split_paths(value).filter(|path| path.is_absolute() && path.is_dir());
    for folder in folders.filter_map(|path| path.canonicalize().ok()) {
        let has_rules = view.below(&folder).next().is_some();
        if is_cache && !has_rules {
            view.set(folder, Access::Write);
        } else if view.access(&folder) == Access::None && !has_rules {
            view.set(folder, Access::Read);
        }
    }
}
