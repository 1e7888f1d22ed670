//! The Python packages of a task. uv resolves and installs them.
//!
//! The first attempt of a job resolves its requirements for all platforms, and pins the result in
//! the cluster. All other attempts install those versions. A `uv.lock` has them already.
//!
//! uv resolves for the attempt's Python and all later ones. So each older Python gets its own pin.

use std::cell::OnceCell;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use raftgrid_base::hex;
use raftgrid_config::text_file;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::PIN_BYTES_MAX;
use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::v1::Task;
use raftgrid_proto::{exit_code, pins};
use sha2::{Digest, Sha256};

use super::uv::{INDEX_LINE, Uv};
use super::venvs::{Venv, VenvRequest, Venvs};
use crate::limits::LOCK_FILE_BYTES_MAX;
use crate::machine::task_user::TaskUser;
use crate::process::environment::Variables;
use crate::process::helper::{Pin, Run};
use crate::process::task_data::{SetupError, os_error, script_path};

/// Tasks always get this package from the worker, because both must have the same version.
const OWN_PACKAGE: &str = "raftgrid";
/// The file for requirements that a task has as text.
const TEXT_FILE: &str = ".raftgrid-requirements.txt";
/// Begins a pin, before the minor version of the oldest Python for which it holds.
const PIN_HEAD: &str = "# resolved by uv from Python 3.";
/// What the package raftgrid needs in a trainer, as in its `pyproject.toml`. A job's packages come
/// before those of the machine.
const TRAINER_BOUNDS: [&str; 6] = [
    "numpy>=1.24",
    "grpcio>=1.76,<2",
    "protobuf>=6.31.1,<8",
    "safetensors>=0.4.3",
    "google-crc32c>=1.5",
    "blake3>=1",
];

/// The files of an attempt.
pub(crate) struct Project<'a> {
    pub(crate) task: &'a Task,
    pub(crate) attempt_folder: &'a Path,
    pub(crate) bundle: Option<&'a Path>,
    /// SHA-256 of the bundle; may be empty.
    pub(crate) bundle_digest: &'a str,
    pub(crate) user: Option<&'a TaskUser>,
    /// Whether a pin may name a URL. Another worker may have made it.
    pub(crate) trusts_pins: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Lock,
    Pyproject,
    Requirements,
}

/// A file that names packages.
struct Source {
    format: Format,
    /// In the working folder.
    path: String,
    text: String,
}

impl Source {
    /// Returns `None` if the task asks for no packages.
    fn read(project: &Project<'_>, folder: &Path) -> Result<Option<Self>, SetupError> {
        let spec = project.task.get_spec();
        let path = spec.requirements_file.clone();
        if !spec.requirements.is_empty() {
            write_readable(&folder.join(TEXT_FILE), &spec.requirements)?;
            let path = TEXT_FILE.to_owned();
            let text = spec.requirements.clone();
            return Ok(Some(Self { format: Format::Requirements, path, text }));
        } else if path.is_empty() {
            return Ok(None);
        }
        let missing = |why: &dyn std::fmt::Display| {
            SetupError::new(exit_code::NO_INPUT, format!("requirements: {why}"))
        };
        // The worker reads the file itself. So a path on its machine could name its token.
        let bundle = project.bundle.ok_or_else(|| missing(&format!("`{path}` needs a bundle")))?;
        let file = script_path(&path, Some(bundle))
            .map_err(|_| missing(&format!("`{path}` is not in the bundle")))?;
        let format = match file.file_name().and_then(|name| name.to_str()) {
            Some("uv.lock") => Format::Lock,
            Some("pyproject.toml") => Format::Pyproject,
            _ => Format::Requirements,
        };
        let text = text_file::read(&file, LOCK_FILE_BYTES_MAX as usize)
            .map_err(|error| missing(&format!("failed to read `{path}`: {error}")))?;
        Ok(Some(Self { format, path, text }))
    }

    fn uv<'a>(
        &'a self,
        venvs: &'a Venvs,
        user: Option<&TaskUser>,
        folder: &'a Path,
        index_file: &'a str,
    ) -> Result<Uv<'a>, SetupError> {
        Ok(Uv {
            folder,
            python: venvs.python(),
            of_pip: venvs.pip_settings(user)?,
            index_file,
            requirements: (self.format == Format::Requirements).then_some(&self.path),
            has_own_index: OnceCell::new(),
        })
    }

    /// The folder with the file, as uv takes it.
    fn project_folder(&self) -> String {
        format!("./{}", Path::new(&self.path).parent().unwrap_or(Path::new("")).display())
    }

    fn is_package(&self) -> bool {
        self.format == Format::Pyproject && self.text.contains("[build-system]")
    }

    /// Whether packages come from the bundle. Then its content matters too.
    fn names_files(&self, folder: &Path) -> bool {
        if self.format != Format::Requirements {
            let keys = ["editable =", "directory =", "path =", "workspace", "file:"];
            return self.is_package() || keys.iter().any(|key| self.text.contains(key));
        }
        self.text.lines().map(str::trim).any(|line| {
            let is_file = |word: &str| !word.is_empty() && folder.join(word).exists();
            line.starts_with(['-', '.'])
                || line.contains("./")
                || line.contains("file:")
                || line.split([' ', '@', '[', ';', '#']).any(is_file)
        })
    }
}

/// Returns the virtual environment that the task asks for, or `None` if it uses the machine's
/// Python.
pub(crate) fn prepare(
    venvs: &Venvs,
    project: &Project<'_>,
    stopped: &dyn Fn() -> bool,
    pin: Pin<'_>,
    run: Run<'_>,
) -> Result<Option<Venv>, SetupError> {
    let task = project.task;
    let user = project.user;
    let folder = project.bundle.unwrap_or(project.attempt_folder);
    let Some(source) = Source::read(project, folder)? else { return Ok(None) };
    let bundle = if source.names_files(folder) { project.bundle_digest } else { "" };
    let key = format!("{}{}", pins::PACKAGES, sha256(&format!("{bundle} {}", source.text)));
    if let (Some(user), Some(bundle)) = (user, project.bundle) {
        // uv writes into the folders of the packages that it builds.
        user.give(bundle).map_err(os_error("give the task its code"))?;
    }
    let [index, excludes, versions, urls] = ["index", "excludes", "versions", "urls"]
        .map(|name| project.attempt_folder.join(format!("{name}.txt")));
    write_readable(&index, INDEX_LINE)?;
    write_readable(&excludes, OWN_PACKAGE)?;
    let index_file = index.display().to_string();
    let uv = source.uv(venvs, user, folder, &index_file)?;
    let excludes_flag = format!("--excludes={}", excludes.display());
    let inside = source.project_folder();
    let mut resolution = || resolve(&uv, project, &source, &excludes_flag, run);
    let pinned = pin_versions(&source, &key, venvs.python_minor(user)?, pin, &mut resolution)?;
    // As a constraint, the commit of a repository would conflict with its branch.
    let (with_url, plain): (Vec<&str>, Vec<&str>) =
        requirements_of(&pinned).partition(|line| line.contains(['@', '/']));
    write_readable(&versions, &plain.join("\n"))?;
    write_readable(&urls, &if project.trusts_pins { with_url.join("\n") } else { String::new() })?;
    let urls_flag = format!("--overrides={}", urls.display());
    let install = |venv: &Path, run: Run<'_>| {
        let python = venv.join("bin/python").display().to_string();
        let versions = versions.display().to_string();
        let mut words = match source.format {
            Format::Lock => {
                vec!["sync", "--frozen", "--project", &inside, "--no-install-package", OWN_PACKAGE]
            }
            _ => vec!["pip", "install", "-r", &source.path, "-c", &versions, &excludes_flag],
        };
        words.extend(
            (source.format != Format::Lock && !with_url.is_empty()).then_some(urls_flag.as_str()),
        );
        words.extend(source.is_package().then_some(inside.as_str()));
        words.extend(["--no-editable", "--python", &python]);
        let target = ["UV_PROJECT_ENVIRONMENT", "VIRTUAL_ENV"]
            .map(|key| (key.to_owned(), venv.display().to_string()));
        uv.run(run, "install them", &words, target.into()).map(drop).map_err(blame_node)
    };
    let packages = format!("{key}\n{pinned}");
    let group = group_of(task.get_principal());
    let wanted = VenvRequest {
        packages: &packages,
        install: &install,
        folder,
        job: task.get_job_id(),
        group,
        user,
    };
    venvs.get(&wanted, stopped, run).map(Some)
}

/// Returns the job's pin for this Python. If there is none yet, it pins the `resolution`.
fn pin_versions(
    source: &Source,
    key: &str,
    python_minor: u32,
    pin: Pin<'_>,
    resolution: &mut dyn FnMut() -> Result<String, SetupError>,
) -> Result<String, SetupError> {
    let known = if source.format == Format::Lock {
        format!("sha256:{}", sha256(&source.text))
    } else {
        String::new()
    };
    let mut pin_or_resolve = |key: &str| {
        let pinned = pin(key, &known)?;
        if !pinned.is_empty() {
            return Ok(pinned);
        }
        pin(key, &versions_in(&resolution()?, python_minor)?)
    };
    let pinned = pin_or_resolve(key)?;
    if oldest_python_minor(&pinned).is_some_and(|oldest| python_minor < oldest) {
        return pin_or_resolve(&format!("{key} for Python 3.{python_minor}"));
    }
    Ok(pinned)
}

/// Returns the versions that uv chooses for all platforms. Only a trainer certainly imports
/// raftgrid, so only its versions have to suit that package.
fn resolve(
    uv: &Uv<'_>,
    project: &Project<'_>,
    source: &Source,
    excludes_flag: &str,
    run: Run<'_>,
) -> Result<String, SetupError> {
    let mut words = vec!["pip", "compile", "--python", uv.python, excludes_flag];
    words.extend(["--universal", "--no-header", "--no-annotate", "--no-strip-extras", "--quiet"]);
    let bounds = project.attempt_folder.join("bounds.txt").display().to_string();
    let is_trainer = project.task.task_type == TRAIN;
    if is_trainer {
        write_readable(Path::new(&bounds), &TRAINER_BOUNDS.join("\n"))?;
        words.extend(["-c", &bounds]);
    }
    words.extend(["--", &source.path]);
    uv.run(run, "resolve them", &words, Variables::new()).map_err(|mut error| {
        let is_named = |bound: &&str| is_trainer && error.reason.contains(bound);
        if let Some(bound) = TRAINER_BOUNDS.into_iter().find(is_named) {
            error.reason = format!("{} (raftgrid needs {bound} in a trainer)", error.reason);
        }
        error
    })
}

/// Returns `None` for the pin of a `uv.lock`, which names its Pythons itself.
fn oldest_python_minor(pin: &str) -> Option<u32> {
    pin.lines().next()?.strip_prefix(PIN_HEAD)?.parse().ok()
}

/// The versions exist, so a failure to install them is probably this machine's: its disk, its
/// network or its Python.
fn blame_node(error: SetupError) -> SetupError {
    SetupError { code: if error.code == 1 { exit_code::OS } else { error.code }, ..error }
}

/// Keeps the lines of a resolution that are the same on all machines.
fn versions_in(resolution: &str, python_minor: u32) -> Result<String, SetupError> {
    let is_remote =
        |line: &&str| line.contains("==") || (line.contains(" @ ") && line.contains("://"));
    let lines = resolution.lines().filter(|line| {
        is_remote(line) && !line.contains("file:") && !line.starts_with(['.', '-', '/'])
    });
    let head = format!("{PIN_HEAD}{python_minor}");
    let versions: String =
        [head.as_str()].into_iter().chain(lines).flat_map(|line| [line, "\n"]).collect();
    if versions.len() > PIN_BYTES_MAX {
        let why = format!(
            "requirements: their versions have more than {PIN_BYTES_MAX} bytes; use a uv.lock"
        );
        return Err(SetupError::new(exit_code::DATA, why));
    }
    Ok(versions)
}

fn sha256(text: &str) -> String {
    hex::encode(&Sha256::digest(text))
}

/// The task's user must be able to read it. It doesn't own the folder yet.
fn write_readable(path: &Path, text: &str) -> Result<(), SetupError> {
    let written = fs::write(path, text)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o644)));
    written.map_err(os_error("write the requirements"))
}

/// Returns the lines of a pin that name a package. Another worker may have written it, so no option
/// may pass. uv also ends a line at a carriage return.
fn requirements_of(pin: &str) -> impl Iterator<Item = &str> {
    pin.split(char::is_control)
        .filter(|line| line.starts_with(|it: char| it.is_ascii_alphanumeric()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_with_a_local_wheel_or_folder_belongs_to_its_bundle() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::create_dir(folder.path().join("mine")).expect("writable");
        fs::write(folder.path().join("mine/a.whl"), "").expect("writable");
        let names_files = |format, text: &str| {
            Source { format, path: String::new(), text: text.into() }.names_files(folder.path())
        };
        for text in [
            "mine/a.whl",
            "mine/",
            "mine[extra]",
            "a @ mine/a.whl",
            "numpy\nmine/a.whl # ours",
            "-r more.txt",
        ] {
            assert!(names_files(Format::Requirements, text), "{text}");
        }
        assert!(!names_files(Format::Requirements, "numpy==1"));
        assert!(names_files(Format::Lock, "source = { editable = \".\" }"));
        assert!(!names_files(Format::Lock, "source = { virtual = \".\" }"));
    }

    #[test]
    fn a_requirements_file_is_only_read_from_the_bundle() {
        let folder = tempfile::tempdir().expect("a folder");
        let secret = tempfile::NamedTempFile::new().expect("a file");
        let mut task = Task::default();
        task.mut_spec().set_requirements_file(secret.path().display().to_string());
        for bundle in [None, Some(folder.path())] {
            let project = Project {
                task: &task,
                attempt_folder: folder.path(),
                bundle,
                bundle_digest: "",
                user: None,
                trusts_pins: true,
            };
            assert_eq!(
                Source::read(&project, folder.path()).err().map(|error| error.code),
                Some(exit_code::NO_INPUT)
            );
        }
    }

    #[test]
    fn a_pin_names_the_oldest_python_for_which_it_holds() {
        let pin = versions_in("six==1.17.0\n", 13).expect("it is short");
        assert_eq!(oldest_python_minor(&pin), Some(13));
        assert_eq!(Vec::from_iter(requirements_of(&pin)), ["six==1.17.0"]);
        assert_eq!(oldest_python_minor("sha256:00"), None);
    }

    #[test]
    fn a_carriage_return_hides_no_option_in_a_pin() {
        let pin = "six==1.17.0\r--no-binary :all:\r\n-e .\nidna==3.10\n";
        assert_eq!(Vec::from_iter(requirements_of(pin)), ["six==1.17.0", "idna==3.10"]);
    }

    #[test]
    fn the_bounds_of_a_trainer_are_those_of_the_python_package() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../ml-code/pyproject.toml");
        let text = fs::read_to_string(file).expect("the checkout has it");
        for bound in TRAINER_BOUNDS {
            assert!(text.contains(&format!("{bound:?}")), "{bound}");
        }
    }
}
