//! Runs a task in an image, with the machine's podman or apptainer.
//!
//! The container shares the network and the process ids of the machine, and inherits the attempt's
//! tag. So the worker serves, measures, freezes and stops its processes like any others.
//!
//! The engine never gets the task's variables. They could steer it, and it would show secrets. A
//! shell in the container reads them from a file.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftgrid_proto::v1::Limits;
use raftgrid_proto::{exit_code, pins};
use rustix::process::{Resource, getrlimit};

use super::environment::Variables;
use super::helper::{Helper, Pin, Run};
use super::task_data::SetupError;
use crate::limits::USER_PROBE_MS;
use crate::machine::engine::Engine;
use crate::machine::probe;
use crate::machine::task_user::TaskUser;

/// Where the container has the worker's Python package, below a folder in PYTHONPATH.
pub(crate) const PACKAGE: &str = "/raftgrid/python/raftgrid";
/// A second place of the attempt's home, so that its TMPDIR has a short path.
pub(crate) const HOME: &str = "/raftgrid/home";
const INFINIBAND: &str = "/dev/infiniband";
/// Reads the variables, and runs the program. The engine ends the container with this shell. So
/// after SIGTERM, it stops itself until `termination` sees that the other processes have ended.
pub(super) const FIRST_PROCESS: &str = concat!(
    r#". "$0" || exit; is_ending=; trap is_ending=1 TERM; "#,
    r#"(exec "$@"); code=$?; "#,
    r#"[ -z "$is_ending" ] || kill -STOP $$; exit $code"#,
);

/// Downloads the image, and returns its name with the digest that it has for this job. If it is
/// missing, the task waits without using up a retry.
pub(crate) fn pull(
    engine: Engine,
    image: &str,
    folder: &Path,
    pin: Pin<'_>,
    run: Run<'_>,
) -> Result<String, SetupError> {
    let key = format!("{}{image}", pins::IMAGE);
    let mut ask = |words: &[&str]| {
        let answer = run(Helper {
            is_privileged: engine == Engine::Podman,
            is_engine: true,
            ..Helper::new(folder, words)
        })?;
        let missing = |why: String| {
            SetupError::new(exit_code::TRY_AGAIN, format!("image {image} is missing: {why}"))
        };
        answer.map(|stdout| stdout.trim().to_owned()).map_err(|failed| missing(failed.reason))
    };
    let (name, digest) =
        image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let exact = |digest: &str| format!("{}@{digest}", without_tag(name));
    let mut pinned = pin(&key, &digest.map(exact).unwrap_or_default())?;
    if pinned.is_empty() {
        let source = format!("docker://{image}");
        let digest = match engine {
            Engine::Podman => {
                let id = ask(&["podman", "pull", "--quiet", &source])?;
                ask(&["podman", "image", "inspect", "--format", "{{.Digest}}", &id])?
            }
            // Apptainer can't tell a digest.
            Engine::Apptainer => {
                ask(&["skopeo", "inspect", "--no-tags", "--format", "{{.Digest}}", &source])?
            }
        };
        pinned = pin(&key, &exact(&digest))?;
    }
    // Another worker may have made the pin. It can choose only among the versions that the task
    // allows.
    let pinned = exact(digest.or(pinned.rsplit('@').next()).unwrap_or_default());
    let source = format!("docker://{pinned}");
    match engine {
        Engine::Podman if ask(&["podman", "image", "exists", &pinned]).is_ok() => {}
        Engine::Podman => {
            ask(&["podman", "pull", "--quiet", &source])?;
        }
        Engine::Apptainer => {
            ask(&["apptainer", "--silent", "exec", "--contain", &source, "/bin/sh", "-c", ":"])?;
        }
    }
    Ok(pinned)
}

/// A colon before a slash belongs to the port of a registry.
fn without_tag(image: &str) -> &str {
    image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(image, |(name, _)| name)
}

/// A folder of the machine in a container.
pub(crate) struct Mount {
    pub(crate) source: PathBuf,
    pub(crate) target: PathBuf,
    pub(crate) is_writable: bool,
}

impl Mount {
    /// A folder that has the same path inside.
    pub(crate) fn same(folder: impl Into<PathBuf>, is_writable: bool) -> Self {
        let source = folder.into();
        Self { target: source.clone(), source, is_writable }
    }
}

/// The container of one attempt. Dropping it removes what a killed engine has left.
pub(crate) struct Container {
    pub(crate) engine: Engine,
    /// With its digest.
    pub(crate) image: String,
    /// Unique on this machine.
    pub(crate) name: String,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) gpu_ids: Vec<String>,
    pub(crate) limits: Limits,
}

impl Container {
    /// Returns the command that runs `program` in `folder`. `variables` is the file of
    /// `write_variables`.
    pub(crate) fn argv(
        &self,
        program: Vec<String>,
        folder: &Path,
        variables: &Path,
        user: Option<&TaskUser>,
    ) -> Vec<String> {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let mount = |it: &Mount| {
            format!(
                "{}:{}:{}",
                it.source.display(),
                it.target.display(),
                if it.is_writable { "rw" } else { "ro" }
            )
        };
        let mut argv;
        match self.engine {
            Engine::Podman => {
                argv = words(
                    "podman run --rm --interactive --pull=never --log-driver=none \
                     --entrypoint=/bin/sh",
                );
                argv.extend(words("--network=host --pid=host --ipc=host --uts=host"));
                argv.extend(podman_limits(&self.limits));
                argv.extend(words("--security-opt=no-new-privileges --security-opt=label=disable"));
                argv.extend([
                    format!("--name={}", self.name),
                    format!("--workdir={}", folder.display()),
                ]);
                // Without root, the container's root is the worker's user.
                argv.push(user.map_or("--user=0:0".to_owned(), |user| {
                    format!("--user={}:{}", user.uid, user.gid)
                }));
                argv.extend(self.mounts.iter().map(|it| format!("--volume={}", mount(it))));
                argv.extend(self.gpu_ids.iter().map(|id| format!("--device=nvidia.com/gpu={id}")));
                argv.extend(podman_rdma_flags());
                argv.push(self.image.clone());
            }
            Engine::Apptainer => {
                argv = words("apptainer --silent exec --cleanenv --no-home --no-eval");
                argv.push(format!("--pwd={}", folder.display()));
                argv.extend(self.mounts.iter().map(|it| format!("--bind={}", mount(it))));
                argv.extend((!self.gpu_ids.is_empty()).then(|| "--nv".to_owned()));
                argv.extend([format!("docker://{}", self.image), "/bin/sh".to_owned()]);
            }
        }
        argv.extend(["-c", FIRST_PROCESS].map(str::to_owned));
        argv.push(variables.display().to_string());
        argv.extend(program);
        argv
    }
}

/// podman replaces the cgroup and the limits that a process inherits. The worker measures the
/// memory itself.
fn podman_limits(limits: &Limits) -> Vec<String> {
    let flags = [
        Some(format!(
            "--pids-limit={}",
            if limits.processes > 0 { limits.processes.to_string() } else { "-1".to_owned() }
        )),
        (limits.cpu_milli > 0).then(|| {
            format!("--cpus={}.{:03}", limits.cpu_milli / 1_000, limits.cpu_milli % 1_000)
        }),
    ];
    flags.into_iter().flatten().collect()
}

/// Without these, NCCL silently uses TCP in the place of InfiniBand.
fn podman_rdma_flags() -> Vec<String> {
    let bytes = getrlimit(Resource::Memlock).maximum.map_or("-1".to_owned(), |it| it.to_string());
    let devices = Path::new(INFINIBAND).is_dir().then(|| format!("--device={INFINIBAND}"));
    devices.into_iter().chain([format!("--ulimit=memlock={bytes}:{bytes}")]).collect()
}

impl Drop for Container {
    fn drop(&mut self) {
        if self.engine == Engine::Podman {
            let mut command = Command::new("podman");
            command.args(["rm", "--force", "--ignore", "--time=0", &self.name]);
            // Its processes are dead. So only its record stays if this fails.
            let _ = probe::output_of(command, USER_PROBE_MS);
        }
    }
}

/// Writes a shell script that sets the variables. The image's own PYTHONPATH comes after the
/// task's.
pub(crate) fn write_variables(
    path: &Path,
    variables: &Variables,
    user: Option<&TaskUser>,
) -> io::Result<()> {
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    std::os::unix::fs::fchown(&file, user.map(|user| user.uid), None)?;
    let is_name = |key: &str| {
        key.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
            && !key.starts_with(|it: char| it.is_ascii_digit())
    };
    for (key, value) in variables.iter().filter(|(key, _)| is_name(key)) {
        let more = if key == "PYTHONPATH" { r#""${PYTHONPATH:+:$PYTHONPATH}""# } else { "" };
        writeln!(file, "export {key}='{}'{more}", value.replace('\'', r"'\''"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shell_gives_the_program_its_variables_as_they_are() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("variables");
        let value = "it's $(a)\n`b` \\ \"c\"";
        let variables = [("A", value), ("B;rm", "x"), ("PYTHONPATH", "/code")]
            .map(|(a, b)| (a.to_owned(), b.to_owned()));
        write_variables(&path, &variables.into(), None).expect("writable");
        let mut shell = Command::new("/bin/sh");
        shell.env("PYTHONPATH", "/image").args(["-c", FIRST_PROCESS]).arg(&path).args([
            "printenv",
            "A",
            "PYTHONPATH",
        ]);
        assert_eq!(probe::output_of(shell, 60_000), Ok(format!("{value}\n/code:/image\n")));
    }

    #[test]
    fn a_digest_counts_more_than_a_tag_or_a_pin() {
        let mut asked = Vec::new();
        let mut run = |helper: Helper<'_>| {
            asked.push(helper.argv.join(" "));
            Ok(Ok(String::new()))
        };
        let pin = |_: &str, _: &str| Ok("other/image@sha256:bb".to_owned());
        let image = pull(Engine::Podman, "host:5000/a:1@sha256:aa", Path::new("/"), &pin, &mut run);
        assert_eq!(image.expect("it exists"), "host:5000/a@sha256:aa");
        assert_eq!(asked, ["podman image exists host:5000/a@sha256:aa"]);
    }

    #[test]
    fn podman_gets_the_limits_of_the_task_instead_of_its_own() {
        assert_eq!(podman_limits(&Limits::new()), ["--pids-limit=-1"]);
        let limits = Limits { cpu_milli: 1_050, processes: 9, ..Limits::default() };
        assert_eq!(podman_limits(&limits), ["--pids-limit=9", "--cpus=1.050"]);
    }

    #[test]
    fn the_port_of_a_registry_is_no_tag() {
        assert_eq!(
            ["a:1", "host:5000/a", "host:5000/a:1"].map(without_tag),
            ["a", "host:5000/a", "host:5000/a"]
        );
    }
}
