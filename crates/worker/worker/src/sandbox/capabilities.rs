//! Takes the powers from a confined process with which it could leave its view.

use std::io;

use rustix::io::Errno;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, remove_capability_from_bounding_set,
    set_capabilities, set_no_new_privs,
};

/// Enough to install packages, to change the user and to use RDMA. Not enough to mount, to trace
/// other processes, or to reach disks and the kernel.
const OF_OWNER: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID)
    .union(CapabilitySet::KILL)
    .union(CapabilitySet::NET_BIND_SERVICE)
    .union(CapabilitySet::NET_RAW)
    .union(CapabilitySet::IPC_LOCK)
    .union(CapabilitySet::SYS_NICE);

/// Only a task of root's own user keeps some.
pub(super) fn give_up(is_of_root: bool) -> io::Result<()> {
    let kept = if is_of_root { OF_OWNER } else { CapabilitySet::empty() };
    let held = capabilities(None)?;
    if held.effective.contains(CapabilitySet::SETPCAP) {
        // Root gets this set back with each program that it starts.
        for capability in (0..u64::BITS).map(|bit| CapabilitySet::from_bits_retain(1 << bit)) {
            match kept.contains(capability) {
                true => {}
                false => match remove_capability_from_bounding_set(capability) {
                    // The kernel has no capability with this number.
                    Ok(()) | Err(Errno::INVAL) => {}
                    Err(error) => return Err(error.into()),
                },
            }
        }
    }
    let left = held.permitted & kept;
    let inheritable = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: left, permitted: left, inheritable })?;
    Ok(set_no_new_privs(true)?)
}
