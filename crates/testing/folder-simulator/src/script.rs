//! Random training scripts, as the operations of their ranks on the checkpoint folder.

use raftgrid_base::{SplitMix64, mix};
use serde::Serialize;

/// The quiet time of all scripts.
pub const QUIET_MS: u64 = 2_000;
pub(crate) const LOG: &str = "train.log";
pub(crate) const BEST: &str = "best";
pub(crate) const MARKER_BYTES: u64 = 100;
const STAGING: &str = "tmp";
/// Some scripts have this many more steps. Only then can leftovers outgrow their bounds.
const LONG_STEPS: u64 = 50;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Creates the folders above the file, too.
    Write {
        path: String,
        bytes: u64,
    },
    Append {
        path: String,
        bytes: u64,
    },
    /// With all below it. It need not exist.
    Remove(String),
    Rename {
        from: String,
        to: String,
    },
    /// Keeps the times of the files.
    CopyTree {
        from: String,
        to: String,
    },
    Barrier,
    Pause(u64),
    /// This rank has done its part of the checkpoint at this path.
    Done(String),
}

/// Where the saves go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Layout {
    /// `step-N`.
    Steps,
    /// `last`, again and again.
    Overwritten,
    /// The same, but rank 0 deletes it first.
    Cleared,
    /// `ckpt-0` and `ckpt-1` in turns.
    Ring,
    /// Rank 0 renames `tmp` to `step-N`.
    Staged,
    /// Rank 0 renames `step-N.tmp` to `step-N`.
    StagedByStep,
    /// Rank 0 overwrites `last.pt`.
    OneFile,
    /// Rank 0 writes `epoch_N.pt`.
    FileByStep,
}

/// What shows the end of a save in a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ending {
    Nothing,
    Marker,
    /// The files of `torch.distributed.checkpoint`.
    Distributed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shards {
    /// Only rank 0 saves.
    None,
    OfEachRank,
    /// Each rank has its own content under the same name.
    UnderOneName,
}

#[derive(Clone, Debug, Serialize)]
pub struct Script {
    seed: u64,
    pub(crate) members: u32,
    pub(crate) ranks_per_member: u32,
    pub(crate) layout: Layout,
    pub(crate) ending: Ending,
    pub(crate) shards: Shards,
    pub(crate) steps: u64,
    pub(crate) step_ms: u64,
    /// The longest pause before a file.
    pub(crate) pause_ms: u64,
    pub(crate) file_bytes: u64,
    /// Checkpoints that rank 0 keeps, or 0 for all.
    pub(crate) keep: u64,
    /// Rank 0 copies some checkpoints to `best`.
    pub(crate) copies_best: bool,
    /// Each file gets a random mtime.
    pub(crate) has_old_times: bool,
    /// Of the first step. Each other step adds a little.
    pub(crate) log_bytes: u64,
}

impl Script {
    pub fn of_seed(seed: u64) -> Self {
        use Layout::{
            Cleared, FileByStep, OneFile, Overwritten, Ring, Staged, StagedByStep, Steps,
        };
        let mut random = SplitMix64::new(mix(seed));
        let layouts =
            [Steps, Steps, Overwritten, Cleared, Ring, Staged, StagedByStep, OneFile, FileByStep];
        let layout = *random.pick(&layouts);
        let is_file = matches!(layout, OneFile | FileByStep);
        let ending = *random.pick(&[Ending::Nothing, Ending::Marker, Ending::Distributed]);
        let ending = if is_file { Ending::Nothing } else { ending };
        let shards = match *random.pick(&[Shards::None, Shards::OfEachRank, Shards::UnderOneName]) {
            _ if is_file => Shards::None,
            Shards::UnderOneName if ending == Ending::Distributed => Shards::OfEachRank,
            shards => shards,
        };
        // The model assumes that a save without an ending has no pause as long as the quiet time.
        let pause_ms =
            *random.pick(&[0, 0, 300, if ending == Ending::Nothing { 600 } else { 5_000 }]);
        let has_old_times = ending == Ending::Nothing && random.one_in(3);
        let mut script = Self {
            seed,
            members: *random.pick(&[1, 1, 2, 2, 2, 2, 3, 3, 4, 8]),
            ranks_per_member: if shards == Shards::OfEachRank && random.one_in(4) { 2 } else { 1 },
            layout,
            ending,
            shards,
            steps: 3 + random.below(if pause_ms > QUIET_MS { 3 } else { 10 }),
            step_ms: *random.pick(&[30, 300, 1_000, 3_500]),
            pause_ms,
            file_bytes: *random.pick(&[10_000, 10_000, 5 << 20]),
            keep: *random.pick(&[0, 1, 2, 3]),
            copies_best: !is_file && shards != Shards::UnderOneName && random.one_in(4),
            has_old_times,
            log_bytes: *random.pick(&[0, 0, 1_000, 200 << 20]),
        };
        if script.reuses_space() && pause_ms < QUIET_MS && random.one_in(16) {
            script.steps += LONG_STEPS;
        }
        script
    }

    /// Returns the script with the operations of each step and rank.
    pub fn to_json(&self) -> String {
        let of_step = |step| Vec::from_iter((0..self.ranks()).map(|rank| self.ops(rank, step)));
        let ops = Vec::from_iter((1..=self.steps).map(of_step));
        let marker = self.marker();
        serde_json::json!({"script": self, "marker": marker, "quiet_ms": QUIET_MS, "ops": ops})
            .to_string()
    }

    pub(crate) fn ranks(&self) -> u32 {
        self.members * self.ranks_per_member
    }

    pub(crate) fn marker(&self) -> &'static str {
        if self.ending == Ending::Marker { "DONE" } else { "" }
    }

    /// Returns the bytes of one save on all members.
    pub(crate) fn save_bytes(&self) -> u64 {
        self.file_bytes * if self.shards == Shards::None { 2 } else { u64::from(self.ranks()) + 1 }
    }

    pub(crate) fn files_in_save(&self) -> usize {
        let of_rank =
            |rank| self.ops(rank, 1).into_iter().filter(|op| matches!(op, Op::Write { .. }));
        (0..self.ranks()).flat_map(of_rank).count()
    }

    pub(crate) fn checkpoint(&self, step: u64) -> String {
        match self.layout {
            Layout::Steps | Layout::Staged | Layout::StagedByStep => format!("step-{step}"),
            Layout::Overwritten | Layout::Cleared => "last".to_owned(),
            Layout::Ring => format!("ckpt-{}", step % 2),
            Layout::OneFile => "last.pt".to_owned(),
            Layout::FileByStep => format!("epoch_{step}.pt"),
        }
    }

    fn has_steps_in_names(&self) -> bool {
        self.checkpoint(1) != self.checkpoint(3)
    }

    /// Whether the folder on a shared disk stops growing.
    fn reuses_space(&self) -> bool {
        self.keep > 0 || !self.has_steps_in_names()
    }

    /// Whether each rank's files stay where they are until they are rotated.
    pub(crate) fn keeps_files(&self) -> bool {
        self.has_steps_in_names() && self.layout != Layout::Staged
    }

    pub(crate) fn ops(&self, rank: u32, step: u64) -> Vec<Op> {
        let mut ops = vec![Op::Pause(self.step_ms), Op::Barrier];
        let top = self.checkpoint(step);
        let mut first = Vec::new();
        if self.log_bytes > 0 {
            let bytes = if step == 1 { self.log_bytes } else { 100 };
            first.push(Op::Append { path: LOG.to_owned(), bytes });
        }
        first.extend((self.layout == Layout::Cleared).then(|| Op::Remove(top.clone())));
        ops.extend(first.into_iter().filter(|_| rank == 0));
        ops.push(Op::Barrier);
        self.add_save(&mut ops, rank, step);
        ops.extend([Op::Done(top.clone()), Op::Barrier]);
        if self.copies_best && mix(self.seed ^ step).is_multiple_of(2) {
            let copy =
                [Op::Remove(BEST.to_owned()), Op::CopyTree { from: top, to: BEST.to_owned() }];
            ops.extend(copy.into_iter().filter(|_| rank == 0));
        }
        if rank == 0 && self.has_steps_in_names() && self.keep > 0 && step > self.keep {
            ops.push(Op::Remove(self.checkpoint(step - self.keep)));
        }
        ops
    }

    fn add_save(&self, ops: &mut Vec<Op>, rank: u32, step: u64) {
        let top = self.checkpoint(step);
        let folder = match self.layout {
            Layout::OneFile | Layout::FileByStep => {
                return ops.extend(
                    (rank == 0).then_some(Op::Write { path: top, bytes: self.file_bytes }),
                );
            }
            Layout::Staged => STAGING.to_owned(),
            Layout::StagedByStep => format!("{top}.{STAGING}"),
            Layout::Steps | Layout::Overwritten | Layout::Cleared | Layout::Ring => top.clone(),
        };
        let mut random = SplitMix64::new(mix(self.seed) ^ mix(step << 8 | u64::from(rank)));
        for name in self.files(rank) {
            ops.extend(random.one_in(3).then(|| Op::Pause(random.below(self.pause_ms))));
            ops.push(Op::Write { path: format!("{folder}/{name}"), bytes: self.file_bytes });
        }
        ops.push(Op::Barrier);
        let ending = match self.ending {
            Ending::Nothing => None,
            Ending::Marker => Some(self.marker()),
            Ending::Distributed => Some(".metadata"),
        };
        if rank == 0 {
            ops.extend(
                ending.map(|name| Op::Write {
                    path: format!("{folder}/{name}"),
                    bytes: MARKER_BYTES,
                }),
            );
            if folder != top {
                ops.extend([Op::Remove(top.clone()), Op::Rename { from: folder, to: top }]);
            }
        }
    }

    /// Returns the names of a rank's files in a checkpoint.
    fn files(&self, rank: u32) -> Vec<String> {
        let shard = match self.shards {
            Shards::UnderOneName => "state.pt".to_owned(),
            _ if self.ending == Ending::Distributed => format!("__{rank}_0.distcp"),
            Shards::None | Shards::OfEachRank => format!("shard_{rank}.pt"),
        };
        let common = match self.ending {
            Ending::Distributed => "__0_1.distcp",
            Ending::Nothing | Ending::Marker => "model.pt",
        };
        match rank {
            0 => vec![common.to_owned(), shard],
            _ if self.shards == Shards::None => Vec::new(),
            _ => vec![shard],
        }
    }
}
