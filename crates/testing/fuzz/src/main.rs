//! Runs the target that `RAFTGRID_FUZZ_TARGET` names under libFuzzer. The campaign `fuzz` builds
//! and starts it.

#![no_main]

use std::sync::LazyLock;

use raftgrid_fuzz::{Choices, TARGETS, Target};

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = std::env::var("RAFTGRID_FUZZ_TARGET").unwrap_or_default();
    let found = TARGETS.into_iter().find(|(name, _)| *name == wanted);
    found
        .unwrap_or_else(|| {
            panic!("set RAFTGRID_FUZZ_TARGET to one of {:?}", TARGETS.map(|(name, _)| name))
        })
        .1
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    TARGET(&mut Choices::new(bytes));
});
