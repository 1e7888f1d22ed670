//! The systemd units of this machine: those of the system for root, and else those of the user.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use raftgrid_proto::task_variables::is_inherited;
use raftgrid_terminal::failure::{Failure, Result};

use super::home::{ENVIRONMENT, Home};
use super::record::Program;
use crate::access::lookup::config_folder;

const WORKER_UNIT: &str = "raftgrid.service";
const REPLICA_UNIT: &str = "raftgrid-replica.service";

fn name(program: Program) -> &'static str {
    match program {
        Program::Replica => REPLICA_UNIT,
        Program::Worker => WORKER_UNIT,
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn unit_path(program: Program) -> Result<PathBuf> {
    let of_user = || config_folder().map(|folder| folder.join("systemd/user"));
    let folder = if is_root() { Some("/etc/systemd/system".into()) } else { of_user() };
    folder
        .map(|it| it.join(name(program)))
        .ok_or_else(|| Failure::usage("HOME is not set", "set it"))
}

/// Fails if this user can't have the service. Otherwise, it lets the services of the user start
/// without a login.
pub(super) fn prepare(home: &Home) -> Result<()> {
    let path = unit_path(Program::Worker)?;
    if fs::read_to_string(&path).is_ok_and(|unit| !unit.starts_with(&head(home))) {
        let cause = format!("{} belongs to another folder", path.display());
        return Err(Failure::new(cause, "gridctl down with that --dir"));
    }
    systemctl(&["show-environment"])?;
    if is_root() { Ok(()) } else { enable_linger() }
}

/// Root may have done it for a user who isn't allowed to.
fn enable_linger() -> Result<()> {
    let user = rustix::process::geteuid().as_raw().to_string();
    let show = ["show-user", "--value", "--property", "Linger", &user];
    let state = Command::new("loginctl").args(show).stdin(Stdio::null()).output();
    if state.is_ok_and(|output| output.stdout.trim_ascii() == b"yes") {
        return Ok(());
    }
    run(Command::new("loginctl").args(["enable-linger", &user]))
}

/// Installs and starts the unit. It doesn't wait until the program is ready. The unit gets those
/// variables of this process that tasks inherit, with the `passed` ones.
pub(super) fn start(
    home: &Home,
    program: Program,
    command: &[String],
    passed: &[String],
) -> Result<()> {
    let own = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    // Each user can read a unit, and the address of a proxy may have a password.
    home.write(ENVIRONMENT, &environment_file(own, passed))?;
    let path = unit_path(program)?;
    let unit = head(home) + &unit(program, command, &home.path(ENVIRONMENT), &home.log(program));
    let created = fs::create_dir_all(path.parent().expect("it is in a folder"));
    created.and_then(|()| raftgrid_os::durable::replace(&path, unit.as_bytes())).map_err(
        |error| Failure::new(format!("failed to write {}: {error}", path.display()), "more space"),
    )?;
    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", "--now", "--no-block", name(program)])
}

/// Waits for the end of the program, and removes the unit.
pub(super) fn stop(home: &Home, program: Program) -> Result<()> {
    let path = unit_path(program)?;
    if !fs::read_to_string(&path).is_ok_and(|unit| unit.starts_with(&head(home))) {
        return Ok(());
    }
    systemctl(&["disable", "--now", name(program)])?;
    // A disabled unit does no harm.
    let _removed = fs::remove_file(path);
    systemctl(&["daemon-reload"])
}

/// Returns false while the program is down, also if systemd is about to start it again.
pub(super) fn is_running(program: Program) -> bool {
    let mut show = systemctl_command(&["show", "--value", "--property", "SubState", name(program)]);
    let state = show.output().map(|output| output.stdout).unwrap_or_default();
    matches!(state.trim_ascii(), b"start" | b"running")
}

fn head(home: &Home) -> String {
    format!("# `gridctl up` has written this for {:?}.\n", home.folder())
}

/// Returns the text of an `EnvironmentFile`, as systemd.exec(5) describes it.
fn environment_file(own: impl Iterator<Item = (String, String)>, passed: &[String]) -> String {
    let line = |(name, value): (String, String)| {
        let escape = |text: String, special| text.replace(special, &format!("\\{special}"));
        format!("{name}=\"{}\"\n", ['\\', '"', '$', '`'].into_iter().fold(value, escape))
    };
    own.filter(|(name, _)| is_inherited(name, passed)).map(line).collect()
}

fn unit(program: Program, command: &[String], environment: &Path, log: &Path) -> String {
    let words = Vec::from_iter(command.iter().map(|word| quoted(word).replace('$', "$$")));
    let command = words.join(" ");
    let [environment, log] =
        [environment, log].map(|it| it.display().to_string().replace('%', "%%"));
    let target = if is_root() { "multi-user.target" } else { "default.target" };
    // At a shutdown, the order is the reverse, so the worker can give its tasks back.
    let earlier = if program == Program::Worker { REPLICA_UNIT } else { "" };
    format!(
        "[Unit]
Description=raftgrid
After=network-online.target {earlier}
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
EnvironmentFile={environment}
StandardError=append:{log}
TimeoutStartSec=infinity
TimeoutStopSec=60
WatchdogSec=60
Restart=always
RestartSec=2
LimitNOFILE=65536:1048576
LimitMEMLOCK=infinity
TasksMax=infinity
Delegate=yes
KillMode=mixed
OOMPolicy=continue

[Install]
WantedBy={target}
"
    )
}

/// Quotes a word as systemd.syntax(7) describes.
fn quoted(word: &str) -> String {
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("\"{}\"", escaped.replace('%', "%%"))
}

fn systemctl_command(words: &[&str]) -> Command {
    let mut command = Command::new("systemctl");
    command.args((!is_root()).then_some("--user")).args(words).stdin(Stdio::null());
    command
}

fn systemctl(words: &[&str]) -> Result<()> {
    run(&mut systemctl_command(words))
}

fn run(command: &mut Command) -> Result<()> {
    let cause = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(output.stderr.trim_ascii()).replace('\n', " "),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(
        format!("--service needs systemd, and {} failed: {cause}", command.get_program().display()),
        "log in with ssh, or have root run `loginctl enable-linger YOU`; or leave out --service",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_expands_nothing_in_a_path() {
        let command = ["/a b/$c%d\"".to_owned()];
        let unit = unit(Program::Worker, &command, Path::new("/100%"), Path::new("/%h/log"));
        for line in [
            r#"ExecStart="/a b/$$c%%d\"""#,
            "EnvironmentFile=/100%%",
            "StandardError=append:/%%h/log",
        ] {
            assert!(unit.lines().any(|it| it == line), "{line} is not in {unit}");
        }
    }

    #[test]
    fn a_service_keeps_the_variables_that_tasks_inherit() {
        let own = [("NCCL_DEBUG", "a\"$b\\"), ("HF_TOKEN", "x"), ("LAB", "y"), ("OTHER", "z")];
        let own = own.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let text = environment_file(own, &["LAB".to_owned()]);
        assert_eq!(Vec::from_iter(text.lines()), [r#"NCCL_DEBUG="a\"\$b\\""#, r#"LAB="y""#]);
    }
}
