//! The table of all crash points.

use std::fmt;

/// The program that has a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The program of a control-plane replica.
    Controld,
    /// The program of a worker node.
    Workerd,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Owner::Controld => "controld",
            Owner::Workerd => "workerd",
        })
    }
}

/// A crash point and its description.
#[derive(Clone, Copy, Debug)]
pub struct PointInfo {
    pub point: Point,
    /// Name of the point in `RAFTGRID_CRASH_AT`.
    pub name: &'static str,
    pub owner: Owner,
    /// What is done, and what is not, when the process reaches the point.
    pub state: &'static str,
}

macro_rules! points {
    ($($owner:ident { $($point:ident $name:literal $state:literal)* })*) => {
        /// A place at which a process can be made to end.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Point {
            $($(#[doc = $state] $point,)*)*
        }

        /// All points, in the order of [`Point`].
        pub const POINTS: &[PointInfo] = &[
            $($(PointInfo {
                point: Point::$point,
                name: $name,
                owner: Owner::$owner,
                state: $state,
            },)*)*
        ];
    };
}

points! {
    Controld {
        LogBeforeWrite "log.before-write" "a batch of entries or a vote is about to be written"
        LogWritten "log.written" "the batch is visible in the log, but not synced"
        LogSynced "log.synced" "the log is synced; nothing is acknowledged yet"
        StateBeforeWrite "state.before-write" "an entry is committed; the tables do not have it yet"
        StateWritten "state.written"
            "the tables have the entry, but it is not synced; its proposer has no answer yet"
        MigrationConverted "migration.converted"
            "a draft has the converted rows, and their new files exist; the log is not replayed"
        MigrationInstalled "migration.installed"
            "the migrated draft is the base of the log; the directory still has its old format"
        SnapshotMade "snapshot.made" "a snapshot is complete; the log is not compacted yet"
        SnapshotBeforeInstall "snapshot.before-install"
            "a received snapshot is the base of the log; the old tables are still in use"
        SnapshotInstalled "snapshot.installed"
            "the tables have the state of the snapshot; this is not reported yet"
        UploadReceived "upload.received"
            "an upload is complete and verified in incoming/; it is not synced and has no name \
             yet"
        FragmentBeforeSync "fragment.before-sync" "a fragment or copy is complete, but not synced"
        FragmentSynced "fragment.synced" "the bytes of a fragment are synced; it has no name yet"
        FragmentNamed "fragment.named"
            "the bytes, name and folder of a fragment are synced; no receipt is sent yet"
        PeerFragmentKept "fragment.kept-for-peer"
            "the same for another replica, which has no answer yet"
        FirstModelPlaced "first-model.placed"
            "model 0 is durable on F+1 replicas; CommitModel is not proposed yet"
        FirstModelCommitted "first-model.committed"
            "CommitModel for model 0 is applied; the worker has no answer yet"
        GradientPlaced "gradient.placed"
            "a gradient is durable on F+1 replicas; CommitGradient is not proposed yet"
        GradientCommitted "gradient.committed" "CommitGradient is applied; the Ack is not sent yet"
        RoundBeforeSum "round.before-sum" "a round has all gradients; its sum is not used yet"
        RoundSummed "round.summed" "the next model and optimizer state are in unnamed files"
        RoundModelPlaced "round.model-placed" "the next model is placed; its optimizer state is not"
        RoundPlaced "round.placed"
            "the next model and optimizer state are durable; CommitModel is not proposed yet"
        RoundCommitted "round.committed"
            "CommitModel is applied; the leader's loops do not know it yet"
    }
    Workerd {
        ProcessNoted "process.noted"
            "the record of an attempt is written; its process is not started yet"
        ProcessStarted "process.started" "the process of an attempt has just started"
        BundleUnpacked "bundle.unpacked" "the bundle is unpacked in a temporary directory"
        ShardsTaken "shards.taken" "shards of a round are assigned; Python has no answer yet"
        ModelFetched "model.fetched" "a model is received and verified; it is not in the cache yet"
        ModelCached "model.cached" "the model is in the cache; Python has no part of it yet"
        GradientReceived "gradient.received"
            "a gradient from Python is complete; no part of it is sent to a replica yet"
        GradientAcked "gradient.acked"
            "the control plane acknowledged the gradient; acks.jsonl does not have it yet"
        GradientNoted "gradient.noted" "acks.jsonl has the gradient; Python has no answer yet"
        GradientHeld "gradient.held"
            "the worker serves the slices of a gradient; it has not offered the gradient yet"
        SliceRequested "slice.requested"
            "an aggregator has asked for a slice of a gradient; it has no answer yet"
        SliceSummed "slice.summed" "the worker has summed a slice; the leader has no answer yet"
        SumRequested "sum.requested"
            "a worker has asked for a slice of an update; it has no answer yet"
        ResultBeforeReport "result.before-report"
            "a process has ended; its result is not reported yet"
        ResultReported "result.reported"
            "the result is committed; the worker has not recorded that yet"
    }
}

impl Point {
    /// Returns the row of this point in [`POINTS`].
    pub fn info(self) -> &'static PointInfo {
        &POINTS[self as usize]
    }

    /// Returns the name of this point in `RAFTGRID_CRASH_AT`.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    /// Returns the point with this name.
    pub fn named(name: &str) -> Option<Self> {
        POINTS.iter().find(|info| info.name == name).map(|info| info.point)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_point_finds_its_own_row_and_no_two_share_a_name() {
        for info in POINTS {
            assert_eq!(info.point.info().name, info.name);
            assert_eq!(Point::named(info.name), Some(info.point), "{}", info.name);
        }
    }
}
