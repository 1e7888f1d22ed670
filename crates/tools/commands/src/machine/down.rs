//! `gridctl down`: stops the processes of this machine.

use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::{Interrupt, exit_on_interrupt};
use serde_json::json;

use super::daemon::Daemon;
use super::home::Home;
use crate::context::Context;

pub fn run(context: &Context) -> Result<()> {
    exit_on_interrupt();
    let home = Home::open(&context.global)?;
    let folder = home.folder().display();
    let machine = home.load()?.ok_or_else(|| {
        let cause = format!("neither gridctl up nor gridctl join has used {folder}");
        Failure::new(cause, "--dir DIR, or gridctl dev down for a dev cluster")
    })?;
    let mut daemon = Daemon { home: &home, machine, interrupt: Interrupt::default() };
    daemon.stop_all()?;
    home.save(&daemon.machine)?;
    let role = daemon.machine.role();
    let sentence = format!("stopped {role}; the data stay in {folder}, for gridctl up");
    context.output.done(sentence, &json!({"dir": home.folder()}));
    Ok(())
}
