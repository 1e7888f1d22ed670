//! The thread that starts all processes. The kernel sends the parent-death signal when the *thread*
//! that started a child ends, so this thread never ends.

use std::process::{Child, Command};
use std::sync::OnceLock;

use crossbeam::channel::{Sender, bounded};

type Order = (Command, Sender<std::io::Result<Child>>);

fn orders() -> &'static Sender<Order> {
    static ORDERS: OnceLock<Sender<Order>> = OnceLock::new();
    ORDERS.get_or_init(|| {
        let (sender, receiver) = bounded::<Order>(1);
        std::thread::Builder::new()
            .name("spawner".to_owned())
            .spawn(move || {
                // Never ends: the sender lives in a static.
                for (mut command, answer) in receiver {
                    // Can't fail: `spawn` waits for the result.
                    let _ = answer.send(command.spawn());
                }
            })
            .expect("a thread can be started");
        sender
    })
}

/// Starts `command` from the spawner thread.
pub(crate) fn spawn(command: Command) -> std::io::Result<Child> {
    let (answer, result) = bounded(1);
    let gone = |_| std::io::Error::other("the spawner thread is gone");
    orders().send((command, answer)).map_err(|_| gone(()))?;
    result.recv().map_err(|_| gone(()))?
}
