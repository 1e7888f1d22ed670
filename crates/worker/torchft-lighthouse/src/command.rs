//! Runs a command beside an endpoint.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// How often the request to stop and the end of the command are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `command` with `url` as `TORCHFT_LIGHTHOUSE`, and returns its exit status as a shell does:
/// a signal becomes 128 plus its number.
///
/// Each time that `stop` is set, the command gets SIGTERM. Keep the endpoint until this returns,
/// because the command may need further quorums while it stops.
pub fn run_command(command: &mut Command, url: &str, stop: &AtomicBool) -> io::Result<u8> {
    let mut child = command.env("TORCHFT_LIGHTHOUSE", url).spawn()?;
    loop {
        if let Some(status) = child.try_wait()? {
            let code = status.code().or(status.signal().map(|signal| 128 + signal));
            return Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
        }
        if stop.swap(false, Ordering::SeqCst) {
            let _ = kill_process(Pid::from_child(&child), Signal::TERM);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
