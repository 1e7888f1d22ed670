//! Captures panics. A replica ends its process by panicking, and the simulator then checks whether
//! it had a reason.

use std::cell::{Cell, RefCell};
use std::sync::Once;

thread_local! {
    static QUIET: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<String> = const { RefCell::new(String::new()) };
}

static HOOK: Once = Once::new();

/// While this guard lives, panics on this thread are kept instead of printed.
pub struct Quiet(());

/// Keeps panics on this thread instead of printing them, until the guard is dropped.
pub fn quiet() -> Quiet {
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if QUIET.with(Cell::get) {
                LAST.with(|last| *last.borrow_mut() = info.to_string());
            } else {
                before(info);
            }
        }));
    });
    QUIET.with(|quiet| quiet.set(true));
    Quiet(())
}

impl Drop for Quiet {
    fn drop(&mut self) {
        QUIET.with(|quiet| quiet.set(false));
    }
}

/// Returns the message of the last panic on this thread, in one line.
pub fn last() -> String {
    LAST.with(|last| last.borrow().replace('\n', " "))
}
