//! Ctrl-C and SIGTERM.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::failure::{Failure, INTERRUPTED, Result};

/// A flag that Ctrl-C and SIGTERM set, for commands that must clean up.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// From now on the signals set the flag and do nothing else.
    pub fn install() -> Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, flag.clone()).map_err(|error| {
                Failure::new(format!("failed to handle signals: {error}"), "another terminal")
            })?;
        }
        Ok(Self(flag))
    }

    pub fn raised(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }

    /// Fails if the command was interrupted.
    pub fn check(&self) -> Result<()> {
        if self.raised() { Err(Failure::interrupted()) } else { Ok(()) }
    }
}

/// For commands that have nothing to clean up: Ctrl-C and SIGTERM end the process with status 130.
pub fn exit_on_interrupt() {
    clean_up_and_exit_on_interrupt(|| ());
}

/// Like `exit_on_interrupt`, but calls `clean_up` first. The other threads keep running during it.
pub fn clean_up_and_exit_on_interrupt(clean_up: impl FnOnce() + Send + 'static) {
    if let Ok(mut signals) = Signals::new([SIGINT, SIGTERM]) {
        let watch = move || {
            if signals.forever().next().is_some() {
                clean_up();
                std::process::exit(i32::from(INTERRUPTED));
            }
        };
        // Without the thread the signals keep their default action, which ends the process too.
        let _thread = thread::Builder::new().name("signals".to_owned()).spawn(watch);
    }
}
