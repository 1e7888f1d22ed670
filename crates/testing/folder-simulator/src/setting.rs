//! The machines of a run, their links and their faults.

use raftgrid_base::{SplitMix64, mix};

use crate::script::{Layout, QUIET_MS, Script, Shards};

pub(crate) const POLL_MS: u64 = 200;

/// The kinds of `restore::Storage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Private,
    Local,
    Shared,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// The program of a member is killed.
    Kill,
    /// A member's machine loses power, and returns with its disk.
    Reboot,
    /// An empty machine replaces it.
    Loss,
    /// The replicas take no chunks for this time.
    FullReplicas(u64),
}

#[derive(Debug)]
pub(crate) struct Setting {
    pub(crate) place: Place,
    /// The longest time of a message.
    pub(crate) delay_ms: u64,
    pub(crate) link_bytes_per_ms: u64,
    /// The disks have no room for copies.
    pub(crate) are_disks_full: bool,
    /// The kernel reports no events.
    pub(crate) is_blind: bool,
    /// With their times and members, the last one first.
    pub(crate) faults: Vec<(u64, u32, Fault)>,
}

impl Setting {
    pub(crate) fn of_seed(seed: u64, script: &Script) -> Self {
        let mut random = SplitMix64::new(mix(!seed));
        let place = *random.pick(&[Place::Private, Place::Private, Place::Local, Place::Shared]);
        let is_one_name = script.shards == Shards::UnderOneName;
        let length_ms = script.steps * (script.step_ms + script.pause_ms / 2 + 50) + QUIET_MS;
        let fault = |random: &mut SplitMix64| {
            let kinds =
                [Fault::Kill, Fault::Kill, Fault::Reboot, Fault::Loss, Fault::FullReplicas(4_000)];
            (
                random.below(length_ms),
                random.below(script.members.into()) as u32,
                *random.pick(&kinds),
            )
        };
        let mut faults = Vec::from_iter((0..random.below(4)).map(|_| fault(&mut random)));
        faults.sort_by_key(|(at_ms, _, _)| std::cmp::Reverse(*at_ms));
        // Without events, a worker misses renames and quick deletions, and can't count saves.
        let can_be_blind = matches!(script.layout, Layout::Steps | Layout::FileByStep)
            && (script.keep == 0 || (place == Place::Shared && !is_one_name));
        Self {
            place: if place == Place::Shared && is_one_name { Place::Private } else { place },
            delay_ms: *random.pick(&[5, 5, 100, 700]),
            link_bytes_per_ms: *random.pick(&[1 << 20, 10 << 10]),
            are_disks_full: random.one_in(6),
            is_blind: can_be_blind && !script.copies_best && random.one_in(5),
            faults,
        }
    }
}
