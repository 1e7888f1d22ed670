//! Runs short programs with a timeout and returns their output.

use std::io::Read;
use std::os::fd::AsFd;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use raftgrid_os::clock::boottime_ms;

use crate::process::output::one_line;

/// Why a program gave no output.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum ProbeError {
    /// The program doesn't exist.
    #[error("it does not exist")]
    Absent,
    /// One line.
    #[error("{0}")]
    Failed(String),
}

/// Runs `command` for at most `limit_ms` and returns its stdout, which must fit into a pipe.
pub(crate) fn output_of(mut command: Command, limit_ms: u64) -> Result<String, ProbeError> {
    let failed = |error: std::io::Error| ProbeError::Failed(one_line(&error.to_string()));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => ProbeError::Absent,
        _ => failed(error),
    })?;
    let status = wait(&mut child, limit_ms)?;
    let stdout = drain(child.stdout.take()).map_err(failed)?;
    let stderr = drain(child.stderr.take()).map_err(failed)?;
    let text = String::from_utf8_lossy(&stdout).into_owned();
    if !status.success() {
        let errors = String::from_utf8_lossy(&stderr).into_owned();
        let words = [errors, text].concat();
        let last = words.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
        return Err(ProbeError::Failed(one_line(&format!("{status}: {last}"))));
    }
    Ok(text)
}

/// Returns what is in the pipe now. Another process may keep it open, or keep writing.
fn drain(pipe: Option<impl Read + AsFd>) -> std::io::Result<Vec<u8>> {
    let (Some(pipe), mut bytes) = (pipe, Vec::new()) else { return Ok(Vec::new()) };
    let waiting = rustix::io::ioctl_fionread(&pipe)?;
    rustix::io::ioctl_fionbio(&pipe, true)?;
    pipe.take(waiting).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Kills `child` if it runs longer than `limit_ms`.
pub(super) fn wait(child: &mut Child, limit_ms: u64) -> Result<ExitStatus, ProbeError> {
    let deadline = boottime_ms() + limit_ms;
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return Ok(status),
            Ok(None) if boottime_ms() < deadline => std::thread::sleep(Duration::from_millis(5)),
            Ok(None) => {
                // Can't fail: the child isn't reaped yet.
                let _ = child.kill();
                let _ = child.wait();
                return Err(ProbeError::Failed(format!("no answer within {limit_ms} ms")));
            }
            Err(error) => return Err(ProbeError::Failed(one_line(&error.to_string()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_keeps_the_pipe_open_does_not_delay_the_answer() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"while [ -d "$0" ]; do sleep 0.1; done & echo answer"#])
            .arg(folder.path());
        assert_eq!(output_of(shell, 60_000), Ok("answer\n".to_owned()));
    }
}
