//! The systemd unit of this machine: that of the system for root, and else that of the user.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use raftgrid_terminal::failure::{Failure, Result};

use super::home::{Home, LOG};
use crate::access::lookup::config_folder;

const UNIT: &str = "raftgrid.service";

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn unit_path() -> Result<PathBuf> {
    let of_user = || config_folder().map(|folder| folder.join("systemd/user"));
    let folder = if is_root() { Some("/etc/systemd/system".into()) } else { of_user() };
    folder.map(|it| it.join(UNIT)).ok_or_else(|| Failure::usage("HOME is not set", "set it"))
}

/// Fails if this user can't have the service. Otherwise, it lets the services of the user start
/// without a login.
pub(super) fn prepare(home: &Home) -> Result<()> {
    let path = unit_path()?;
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

/// Installs and starts the unit. It doesn't wait until the program is ready.
pub(super) fn start(home: &Home, command: &[String]) -> Result<()> {
    let path = unit_path()?;
    let search_path = std::env::var("PATH").unwrap_or_default();
    let unit = head(home) + &unit(command, &search_path, &home.path(LOG), is_root());
    let created = fs::create_dir_all(path.parent().expect("it is in a folder"));
    created.and_then(|()| raftgrid_os::durable::replace(&path, unit.as_bytes())).map_err(
        |error| Failure::new(format!("failed to write {}: {error}", path.display()), "more space"),
    )?;
    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", "--now", "--no-block", UNIT])
}

/// Waits for the end of the program, and removes the unit.
pub(super) fn stop(home: &Home) -> Result<()> {
    let path = unit_path()?;
    if !fs::read_to_string(&path).is_ok_and(|unit| unit.starts_with(&head(home))) {
        return Ok(());
    }
    systemctl(&["disable", "--now", UNIT])?;
    // A disabled unit does no harm.
    let _removed = fs::remove_file(path);
    systemctl(&["daemon-reload"])
}

/// Returns false while the program is down, also if systemd is about to start it again.
pub(super) fn is_running() -> bool {
    let mut show = systemctl_command(&["show", "--value", "--property", "SubState", UNIT]);
    let state = show.output().map(|output| output.stdout).unwrap_or_default();
    matches!(state.trim_ascii(), b"start" | b"running")
}

fn head(home: &Home) -> String {
    format!("# `gridctl up` has written this for {:?}.\n", home.folder())
}

fn unit(command: &[String], search_path: &str, log: &Path, is_root: bool) -> String {
    let words = Vec::from_iter(command.iter().map(|word| quoted(word).replace('$', "$$")));
    let command = words.join(" ");
    let search_path = quoted(&format!("PATH={search_path}"));
    let log = log.display().to_string().replace('%', "%%");
    let target = if is_root { "multi-user.target" } else { "default.target" };
    format!(
        "[Unit]
Description=raftgrid
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart={command}
Environment={search_path}
StandardError=append:{log}
TimeoutStartSec=infinity
TimeoutStopSec=60
WatchdogSec=60
Restart=always
RestartSec=2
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
        let unit = unit(&["/a b/$c%d\"".to_owned()], "/100%", Path::new("/%h/log"), false);
        for line in [
            r#"ExecStart="/a b/$$c%%d\"""#,
            r#"Environment="PATH=/100%%""#,
            "StandardError=append:/%%h/log",
        ] {
            assert!(unit.lines().any(|it| it == line), "{line} is not in {unit}");
        }
    }
}
