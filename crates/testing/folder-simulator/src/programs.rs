//! Runs the ranks of a script on their disks, and on the model.

use std::collections::VecDeque;

use raftgrid_base::SplitMix64;
use raftgrid_checkpoints::core::messages::Program;
use raftgrid_trees::paths;

use crate::disk::{Node, SimDisk, Tag};
use crate::model::{Model, path_in_model, top_of};
use crate::script::{BEST, MARKER_BYTES, Op, Script};

const WRITE_MS_MAX: u64 = 40;

/// What a rank does at one moment.
#[derive(Debug)]
enum Act {
    Op(Op),
    /// Ends a file, and gives it this mtime.
    Close(String, u64, Tag, Option<i64>),
    /// Begins the copy of a file.
    Copy(String, Node),
}

pub(crate) struct Rank {
    pub(crate) number: u32,
    pub(crate) step: u64,
    acts: VecDeque<Act>,
    /// `u64::MAX` while it waits at a barrier, and after its end.
    pub(crate) next_ms: u64,
    pub(crate) is_at_barrier: bool,
    pub(crate) state: Program,
}

/// What a rank acts on.
pub(crate) struct Scene<'a> {
    pub(crate) script: &'a Script,
    pub(crate) attempt: u32,
    /// How long the ranks wait after their last save.
    pub(crate) rest_ms: u64,
    pub(crate) disk: &'a mut SimDisk,
    pub(crate) model: &'a mut Model,
    pub(crate) random: &'a mut SplitMix64,
}

impl Rank {
    pub(crate) fn new(number: u32, step: u64, next_ms: u64) -> Self {
        let acts = VecDeque::new();
        Self { number, step, acts, next_ms, is_at_barrier: false, state: Program::Running }
    }

    /// Its open file stays as it is.
    pub(crate) fn kill(&mut self, disk: &mut SimDisk) {
        if let Some(Act::Close(path, ..)) = self.acts.front() {
            disk.open.remove(path);
        }
        self.end(Program::Interrupted);
    }

    fn end(&mut self, state: Program) {
        self.acts.clear();
        self.next_ms = u64::MAX;
        self.state = state;
    }

    /// Does the next thing, and describes it.
    pub(crate) fn act(&mut self, scene: Scene<'_>) -> impl std::fmt::Debug + use<> {
        if self.acts.is_empty() {
            self.step += 1;
            let ops = match self.step.saturating_sub(scene.script.steps) {
                0 => scene.script.ops(self.number, self.step),
                1 => vec![Op::Pause(scene.rest_ms), Op::Barrier],
                _ => Vec::new(),
            };
            self.acts.extend(ops.into_iter().map(Act::Op));
        }
        let act = self.acts.pop_front();
        match &act {
            None => self.end(Program::Succeeded),
            Some(Act::Op(op)) => self.carry_out(op, scene),
            Some(Act::Copy(path, node)) => {
                let bytes = node.entry.file_bytes().unwrap_or_default();
                self.open(scene, path, bytes, node.tag, Some(node.entry.modified_ns));
            }
            Some(Act::Close(path, bytes, tag, modified_ns)) => {
                scene.disk.end(path, *bytes, *tag, *modified_ns);
                if paths::parent(path) != Some(BEST) {
                    let in_model = path_in_model(scene.script, path, self.number);
                    scene.model.disk.write(&in_model, *bytes, *tag, None);
                    scene.model.note_save(top_of(path), scene.script);
                }
            }
        }
        act
    }

    fn open(
        &mut self,
        scene: Scene<'_>,
        path: &str,
        bytes: u64,
        tag: Tag,
        modified_ns: Option<i64>,
    ) {
        // A marker only has to exist.
        let is_whole = bytes <= MARKER_BYTES;
        scene.disk.begin(path, bytes / 2, Tag { is_whole, ..tag });
        if is_whole && paths::parent(path) != Some(BEST) {
            scene.model.disk.write(path, bytes, tag, None);
            scene.model.note_save(top_of(path), scene.script);
        }
        self.acts.push_front(Act::Close(path.to_owned(), bytes, tag, modified_ns));
        self.next_ms += scene.random.below(WRITE_MS_MAX);
    }

    fn carry_out(&mut self, op: &Op, scene: Scene<'_>) {
        let tag =
            Tag { attempt: scene.attempt, step: self.step, rank: self.number, is_whole: true };
        let disks = [&mut *scene.disk, &mut scene.model.disk];
        match op {
            Op::Write { path, bytes } => {
                let old_ns = scene.script.has_old_times.then(|| scene.random.below(3) as i64);
                self.open(scene, path, *bytes, tag, old_ns);
            }
            Op::Append { path, bytes } => {
                for disk in disks {
                    let before = disk.nodes.get(path).and_then(|node| node.entry.file_bytes());
                    disk.write(path, before.unwrap_or_default() + bytes, tag, None);
                }
            }
            Op::Remove(top) => disks.into_iter().for_each(|disk| disk.remove_tree(top)),
            Op::Rename { from, to } => disks.into_iter().for_each(|it| it.rename_folder(from, to)),
            Op::CopyTree { from, to } => self.copy_tree(from, to, scene),
            Op::Barrier => {
                self.is_at_barrier = true;
                self.next_ms = u64::MAX;
            }
            Op::Pause(ms) => self.next_ms += ms,
            Op::Done(top) => scene.model.note_done(scene.script, top, self.step, self.next_ms),
        }
    }

    /// The model gets the whole copy at once. The disk gets its files in any order.
    fn copy_tree(&mut self, from: &str, to: &str, scene: Scene<'_>) {
        let copies = |disk: &SimDisk| {
            let target =
                |path: &str| paths::join(to, paths::inside(path, from).unwrap_or_default());
            Vec::from_iter(
                disk.files(from).map(|(it, node)| (it.clone(), target(it), node.clone())),
            )
        };
        for (_, path, node) in copies(&scene.model.disk) {
            scene.model.disk.write(
                &path,
                node.entry.file_bytes().unwrap_or_default(),
                node.tag,
                None,
            );
        }
        for (count, (source, path, node)) in copies(scene.disk).into_iter().enumerate() {
            scene.disk.read(&source);
            self.acts.insert(scene.random.index(count + 1), Act::Copy(path, node));
        }
    }
}
