//! Puts the stacks of a hung gang together, and finds the rank that is behind.

use std::collections::BTreeMap;

use raftgrid_proto::limits::HANG_STACKS_BYTES_MAX;
use raftgrid_proto::outputs::artifact_of_recording;
use raftgrid_proto::v1::{Activity, RankStack, TaskRow};

/// A rank whose innermost frame has one of these waits for its peers or for its GPU.
const WAITING_FRAMES: [&str; 5] = [
    "torch/distributed/",
    "torch/autograd/",
    "torch/nn/parallel/",
    "torch/cuda/",
    "deepspeed/comm/",
];
/// The summary names at most so many ranks.
const RANKS_NAMED_MAX: usize = 8;

/// Ranks with equal stacks.
struct Group<'a> {
    /// With their members, in ascending order.
    ranks: Vec<(u32, &'a TaskRow)>,
    steps: u64,
    frames: &'a str,
}

impl Group<'_> {
    /// Returns words such as `rank 1 on node b`, or `ranks 0, 2, 3`.
    fn name(&self) -> String {
        if let [(rank, member)] = &self.ranks[..] {
            return format!("rank {rank} on node {}", member.get_task().assigned_node_id);
        }
        let named = self.ranks.iter().take(RANKS_NAMED_MAX).map(|(rank, _)| rank.to_string());
        let named = Vec::from_iter(named).join(", ");
        match self.ranks.len().saturating_sub(RANKS_NAMED_MAX) {
            0 => format!("ranks {named}"),
            more => format!("ranks {named} and {more} more"),
        }
    }
}

/// The group that is furthest behind comes first.
pub(super) struct Stacks<'a>(Vec<Group<'a>>);

impl<'a> Stacks<'a> {
    pub(super) fn new(members: &[&'a TaskRow], activities: &[&'a Activity]) -> Self {
        let mut ranks_by_stack = BTreeMap::<_, Vec<_>>::new();
        for (member, activity) in members.iter().zip(activities) {
            for RankStack { ranks, steps, frames, .. } in activity.get_stacks() {
                let known = ranks_by_stack.entry((*steps, frames.as_str())).or_default();
                known.extend(ranks.iter().map(|rank| (*rank, *member)));
            }
        }
        let groups = ranks_by_stack.into_iter().filter(|(_, ranks)| !ranks.is_empty());
        let groups = groups.map(|((steps, frames), ranks)| Group { ranks, steps, frames });
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(distance);
        Self(groups)
    }

    /// Returns `None` if no group differs from the others.
    fn behind(&self) -> Option<&Group<'a>> {
        match &self.0[..] {
            [only] if only.ranks.len() == 1 => Some(only),
            [first, second, ..] if distance(first) < distance(second) => Some(first),
            _ => None,
        }
    }

    pub(super) fn member_behind(&self) -> Option<&'a TaskRow> {
        Some(self.behind()?.ranks[0].1)
    }

    /// Returns the end of a sentence, or "".
    pub(super) fn blame(&self) -> String {
        let Some(group) = self.behind() else { return String::new() };
        let verb = if group.ranks.len() == 1 { "is" } else { "are" };
        let place = printable(group.frames.lines().next().unwrap_or("an unknown place"));
        format!("; {} {verb} behind, at {place}", group.name())
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for group in &self.0 {
            let frames = group.frames.lines().map(|frame| format!("  {}\n", printable(frame)));
            let frames = String::from_iter(frames);
            let part = format!("{}, after {} steps:\n{frames}", group.name(), group.steps);
            if text.len() + part.len() <= HANG_STACKS_BYTES_MAX {
                text += &part;
            }
        }
        text
    }
}

/// Returns a line on the dumps of the flight recorder, or "" if there are none.
pub(super) fn recordings(members: &[&TaskRow], activities: &[&Activity]) -> String {
    let mut all = members.iter().zip(activities).flat_map(|(member, activity)| {
        activity.recorded_ranks.iter().map(|rank| (&member.get_task().task_id, *rank))
    });
    let Some((task_id, rank)) = all.next() else { return String::new() };
    let first = artifact_of_recording(task_id, rank);
    let count = all.count() + 1;
    format!("flight recorder: {count} dumps, stored when the attempt ends; the first is {first}\n")
}

pub(super) fn is_waiting(frames: &str) -> bool {
    let innermost = frames.lines().next().unwrap_or_default();
    WAITING_FRAMES.iter().any(|part| innermost.contains(part))
}

/// The others wait for a rank that has made fewer steps. Among equal ones, they wait for a rank
/// outside of a collective, or else for the minority.
fn distance(group: &Group<'_>) -> (u64, bool, usize) {
    (group.steps, is_waiting(group.frames), group.ranks.len())
}

/// The program has written these frames, and terminals will show them.
fn printable(frame: &str) -> String {
    frame.replace(char::is_control, " ")
}
