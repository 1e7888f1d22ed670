//! Which tasks a node can run. The scheduler and the command `Assign` use the same functions.

use std::cmp::Ordering;
use std::fmt;

use raftgrid_proto::groups::group_of;
use raftgrid_proto::node_labels::{ONLY_BECAUSE, ONLY_FOR};
use raftgrid_proto::task_types::{TASK_TYPES, TRAIN};
use raftgrid_proto::v1::{Eligibility, Node, NodeRow, NodeStatus, Resources, Task};

pub use crate::attributes::attribute;
use crate::attributes::{check_constraint, wanted};
use crate::gpus;
use raftgrid_base::mutant;

/// Why a node can't run a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// The node is not HEALTHY.
    Status(NodeStatus),
    /// The node is UNHEALTHY, because its own checks have found this.
    Problem(String),
    /// The node is cordoned or drained.
    Eligibility(Eligibility),
    /// The node is bound to other groups than this one, which is the task's.
    Group(String),
    /// The node can't confine tasks, so it runs only those of its owner.
    Owner {
        /// A principal.
        owner: String,
        /// For people.
        why: String,
    },
    /// The node doesn't satisfy a constraint of the task.
    Constraint {
        /// The attribute, such as `region` or the key of a label.
        key: String,
        /// What the task wants, for people.
        wanted: String,
        /// The node's value, or `None` if it doesn't have the attribute.
        found: Option<String>,
    },
    /// The node lacks something that tasks of this type need.
    Unable(String),
    /// The node is for tasks of other types.
    TaskType(String),
    /// The task has an image, and the node can't run containers.
    NoEngine,
    /// The node doesn't have enough free resources.
    Capacity {
        /// `slots`, `cpu_milli`, `memory_bytes`, `gpus` or `suitable gpus`.
        resource: &'static str,
        /// What the task needs.
        wanted: u64,
        /// What the node has free.
        free: u64,
    },
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(NodeStatus::HEALTHY) => f.write_str("healthy"),
            Self::Status(NodeStatus::UNHEALTHY) => f.write_str("unhealthy"),
            Self::Status(NodeStatus::UNKNOWN) => f.write_str("not heard from"),
            Self::Problem(problem) => write!(f, "unhealthy: {problem}"),
            Self::Eligibility(Eligibility::ELIGIBLE) => f.write_str("eligible"),
            Self::Eligibility(Eligibility::CORDONED) => f.write_str("cordoned"),
            Self::Eligibility(Eligibility::DRAINING) => f.write_str("draining"),
            Self::Constraint { key, wanted, found: Some(found) } if !found.is_empty() => {
                write!(f, "{key} is {found}, wanted {wanted}")
            }
            Self::Constraint { key, wanted, .. } => write!(f, "has no {key}, wanted {wanted}"),
            Self::Group(group) => write!(f, "runs no tasks of group {group}"),
            Self::Owner { owner, why } => write!(f, "runs only the tasks of {owner}: {why}"),
            Self::Unable(task_type) => {
                write!(f, "cannot run tasks of type {task_type}; see its log")
            }
            Self::TaskType(task_type) => write!(f, "runs no tasks of type {task_type}"),
            Self::NoEngine => f.write_str("has neither podman nor apptainer to run an image"),
            Self::Capacity { resource, wanted, free } => {
                write!(f, "{resource}: {free} free, wanted {wanted}")
            }
        }
    }
}

/// Returns whether a newer process of the node is registered, so that the process with this nonce
/// and generation must not replace it.
///
/// If the registered process is unresponsive, any process may replace it: the machine may have been
/// replaced by one with a slow clock, and so a lower generation. Generation 0 is not ordered.
pub fn overtaken(row: &NodeRow, boot_nonce: u64, generation: u64) -> bool {
    let older = generation != 0 && generation < row.generation && boot_nonce != row.boot_nonce;
    older && !is_unresponsive(row) && !mutant::on("no_generations")
}

/// Returns whether the node has sent no heartbeat for longer than its leases last.
pub fn is_unresponsive(row: &NodeRow) -> bool {
    row.get_node().status == NodeStatus::UNHEALTHY && row.get_node().problem.is_empty()
}

/// Checks the node's status, its eligibility, its groups and the task's constraints, but not the
/// free resources.
pub fn eligible(task: &Task, node: &Node) -> Result<(), Unfit> {
    match node.status {
        NodeStatus::HEALTHY => {}
        NodeStatus::UNHEALTHY if !node.problem.is_empty() => {
            return Err(Unfit::Problem(node.problem.clone()));
        }
        status @ (NodeStatus::UNHEALTHY | NodeStatus::UNKNOWN) => {
            return Err(Unfit::Status(status));
        }
    }
    match node.eligibility {
        Eligibility::ELIGIBLE => {}
        kept @ (Eligibility::CORDONED | Eligibility::DRAINING) => {
            return Err(Unfit::Eligibility(kept));
        }
    }
    check_constraints(task, node)
}

/// Checks the group, the image and the constraints of the task.
fn check_constraints(task: &Task, node: &Node) -> Result<(), Unfit> {
    let group = group_of(&task.principal);
    let excludes =
        |groups: &[String]| !groups.is_empty() && !groups.iter().any(|admitted| admitted == group);
    if excludes(&node.groups) || excludes(&node.accepted_groups) {
        return Err(Unfit::Group(group.to_owned()));
    }
    if !task.get_spec().image.is_empty() && node.container_engine.is_empty() {
        return Err(Unfit::NoEngine);
    }
    for constraint in task.get_spec().get_constraints() {
        check_constraint(node, constraint).map_err(|found| Unfit::Constraint {
            key: constraint.key.clone(),
            wanted: wanted(constraint),
            found,
        })?;
    }
    check_gpus(task, gpus::count_suitable(task, node))?;
    check_owner(task, node)
}

/// Comes last, because a command ignores it (`is_assignable`).
fn check_owner(task: &Task, node: &Node) -> Result<(), Unfit> {
    match node.label(ONLY_FOR) {
        Some(owner) if !task.principal.is_empty() && task.principal != owner => {
            let why = node.label(ONLY_BECAUSE).unwrap_or_default().to_owned();
            Err(Unfit::Owner { owner: owner.to_owned(), why })
        }
        _ => Ok(()),
    }
}

/// Like `eligible`, for a command. A leader of an older release doesn't know the owners of nodes,
/// and all replicas must accept its plan. The node then refuses the task itself.
pub(crate) fn is_assignable(task: &Task, node: &Node) -> Result<(), Unfit> {
    match eligible(task, node) {
        Err(Unfit::Owner { .. }) => Ok(()),
        other => other,
    }
}

/// Fails if the task needs more GPUs than `suitable`.
fn check_gpus(task: &Task, suitable: Option<u64>) -> Result<(), Unfit> {
    let wanted = u64::from(task.get_spec().get_resources().gpus);
    match suitable {
        Some(free) if free < wanted => {
            Err(Unfit::Capacity { resource: "suitable gpus", wanted, free })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks whether the node has enough free resources, and enough free GPUs that suit the task.
pub fn has_room(task: &Task, node: &Node) -> Result<(), Unfit> {
    fits(task.get_spec().get_resources(), node)?;
    check_gpus(task, gpus::count_free(task, node))
}

/// Checks whether the node could run the task if it were healthy, eligible and empty.
pub fn could_run(task: &Task, node: &Node) -> Result<(), Unfit> {
    check_constraints(task, node)?;
    supports_type(task, node)?;
    let mut empty = Node { capacity: node.capacity.clone(), ..Node::default() };
    empty.mut_allocated();
    fits(task.get_spec().get_resources(), &empty)
}

/// Returns whether a repair of the node's GPU driver may let it run the task. Until then, the node
/// lists no GPUs, and nobody knows how many it has.
pub fn may_run_after_repair(task: &Task, node: &Node) -> bool {
    let wants_gpus = task.get_spec().get_resources().gpus > 0;
    wants_gpus && node.has_broken_gpus && supports_type(task, node).is_ok()
}

/// Returns how many tasks like this one fit on the node when it is empty.
pub fn capacity_for(task: &Task, node: &Node) -> u64 {
    if could_run(task, node).is_err() {
        return 0;
    }
    let capacity = node.get_capacity();
    let wanted = task.get_spec().get_resources();
    let counts = [
        (u64::from(capacity.slots), u64::from(wanted.slots.max(1)), true),
        (u64::from(capacity.gpus), u64::from(wanted.gpus), true),
        (gpus::count_suitable(task, node).unwrap_or(u64::MAX), u64::from(wanted.gpus), true),
        (capacity.cpu_milli, wanted.cpu_milli, capacity.cpu_milli != 0),
        (capacity.memory_bytes, wanted.memory_bytes, capacity.memory_bytes != 0),
    ];
    let counted = counts.iter().filter(|(_, wanted, counted)| *counted && *wanted > 0);
    counted.map(|(capacity, wanted, _)| capacity / wanted).min().unwrap_or(0)
}

/// Returns the sum of the weights of the preferences that the node satisfies.
pub fn preference(task: &Task, node: &Node) -> i64 {
    let preferences = task.get_spec().get_preferences().iter();
    preferences
        .filter(|preference| check_constraint(node, preference.get_wanted()).is_ok())
        .map(|preference| i64::from(preference.weight))
        .sum()
}

/// Checks whether the node has enough free resources. Every task needs at least one slot. A node
/// with a capacity of 0 for CPU or memory isn't limited in it.
fn fits(resources: &Resources, node: &Node) -> Result<(), Unfit> {
    let capacity = node.get_capacity();
    let allocated = node.get_allocated();
    let checks = [
        (
            "slots",
            u64::from(resources.slots.max(1)),
            u64::from(capacity.slots),
            u64::from(allocated.slots),
            true,
        ),
        (
            "gpus",
            u64::from(resources.gpus),
            u64::from(capacity.gpus),
            u64::from(allocated.gpus),
            true,
        ),
        (
            "cpu_milli",
            resources.cpu_milli,
            capacity.cpu_milli,
            allocated.cpu_milli,
            capacity.cpu_milli != 0,
        ),
        (
            "memory_bytes",
            resources.memory_bytes,
            capacity.memory_bytes,
            allocated.memory_bytes,
            capacity.memory_bytes != 0,
        ),
    ];
    for (resource, wanted, capacity, allocated, counted) in checks {
        let free = capacity.saturating_sub(allocated);
        if counted && wanted > free {
            return Err(Unfit::Capacity { resource, wanted, free });
        }
    }
    Ok(())
}

/// Returns a resource of which more is allocated than the node has, or `None`.
pub fn over_capacity(node: &Node) -> Option<&'static str> {
    let capacity = node.get_capacity();
    let allocated = node.get_allocated();
    let over = [
        ("slots", allocated.slots > capacity.slots),
        ("gpus", allocated.gpus > capacity.gpus),
        ("cpu_milli", capacity.cpu_milli != 0 && allocated.cpu_milli > capacity.cpu_milli),
        (
            "memory_bytes",
            capacity.memory_bytes != 0 && allocated.memory_bytes > capacity.memory_bytes,
        ),
    ];
    over.iter().find(|(_, over)| *over).map(|(resource, _)| *resource)
}

/// Compares two nodes for a task. The lesser one is better.
///
/// The order is: preferred nodes, the share of used slots, free GPUs that the task doesn't need,
/// CPU usage, memory usage, id. So a task without GPUs avoids nodes with GPUs. The order is total,
/// so that the result doesn't depend on the order of the nodes.
pub fn compare_load(task: &Task, a: &Node, b: &Node) -> Ordering {
    let preferred = |node: &Node| !task.get_spec().preferred_nodes.contains(&node.node_id);
    let active = |node: &Node| node.active_tasks.max(0) as u64;
    let slots = |node: &Node| u64::from(node.get_capacity().slots.max(1));
    let gpus_left = |node: &Node| {
        let free = node.get_capacity().gpus.saturating_sub(node.get_allocated().gpus);
        free.saturating_sub(task.get_spec().get_resources().gpus)
    };
    preferred(a)
        .cmp(&preferred(b))
        .then_with(|| (active(a) * slots(b)).cmp(&(active(b) * slots(a))))
        .then_with(|| gpus_left(a).cmp(&gpus_left(b)))
        .then_with(|| a.cpu_usage.total_cmp(&b.cpu_usage))
        .then_with(|| a.memory_usage.total_cmp(&b.memory_usage))
        .then_with(|| a.node_id.cmp(&b.node_id))
}

/// Checks whether the node runs tasks of this type.
pub fn supports_type(task: &Task, node: &Node) -> Result<(), Unfit> {
    let task_type = &task.task_type;
    if node.unable.contains(task_type) {
        return Err(Unfit::Unable(task_type.clone()));
    }
    let supported = if node.task_types.is_empty() {
        // A legacy agent can train. It doesn't know the data of workerd's other types, but legacy
        // clients may use the same names for types of their own.
        let known = task_type == TRAIN || !TASK_TYPES.contains(&task_type.as_str());
        !node.legacy || known || task.get_spec().legacy_agents
    } else {
        node.task_types.contains(task_type)
    };
    if supported { Ok(()) } else { Err(Unfit::TaskType(task_type.clone())) }
}

/// Summarizes why a task waits if none of the nodes runs its type.
pub fn no_node_runs(task_type: &str) -> String {
    format!("no node runs tasks of type {task_type}; start a worker or agent that does")
}

#[cfg(test)]
mod tests {
    use protobuf::RepeatedField;
    use raftgrid_proto::v1::{Constraint, Label};

    use super::*;

    fn node(node_id: &str, slots: u32, active: i32) -> Node {
        let mut node = Node {
            node_id: node_id.into(),
            active_tasks: active,
            region: "eu".into(),
            ..Node::default()
        };
        node.mut_capacity().slots = slots;
        node.mut_allocated().slots = active as u32;
        node
    }

    /// Returns the id of the best node for the task, or `None` if none can run it.
    fn picked(task: &Task, nodes: &[Node]) -> Option<String> {
        let can_run = |node: &&Node| {
            let fits = fits(task.get_spec().get_resources(), node);
            eligible(task, node).and_then(|()| supports_type(task, node)).and(fits).is_ok()
        };
        let best = |a: &&Node, b: &&Node| compare_load(task, a, b);
        let forward = nodes.iter().filter(can_run).min_by(best).map(|node| node.node_id.clone());
        let backward =
            nodes.iter().rev().filter(can_run).min_by(best).map(|node| node.node_id.clone());
        assert_eq!(forward, backward, "the order of the nodes must not matter");
        forward
    }

    #[test]
    fn the_order_is_load_then_gpus_then_cpu_then_memory_then_id() {
        let task = Task::default();
        assert_eq!(
            picked(&task, &[node("a", 2, 1), node("b", 8, 2)]).as_deref(),
            Some("b"),
            "a quarter beats a half"
        );
        let mut gpu = node("a", 4, 1);
        gpu.mut_capacity().gpus = 2;
        assert_eq!(
            picked(&task, &[gpu.clone(), node("b", 4, 1)]).as_deref(),
            Some("b"),
            "off the GPU node"
        );
        let mut wants_gpu = Task::default();
        wants_gpu.mut_spec().mut_resources().gpus = 1;
        let mut bigger = node("0", 4, 1);
        bigger.mut_capacity().gpus = 8;
        assert_eq!(
            picked(&wants_gpu, &[gpu, node("b", 4, 0), bigger]).as_deref(),
            Some("a"),
            "fewest GPUs left over"
        );
        let mut busy = node("a", 4, 1);
        let mut idle = node("b", 4, 1);
        busy.cpu_usage = 80.0;
        idle.cpu_usage = 20.0;
        assert_eq!(picked(&task, &[busy.clone(), idle.clone()]).as_deref(), Some("b"), "less cpu");
        idle.cpu_usage = 80.0;
        busy.memory_usage = 2.0;
        idle.memory_usage = 1.0;
        assert_eq!(picked(&task, &[busy, idle]).as_deref(), Some("b"), "less memory");
        assert_eq!(
            picked(&task, &[node("b", 4, 1), node("a", 4, 1)]).as_deref(),
            Some("a"),
            "the id breaks the tie"
        );
        let mut prefers = Task::default();
        prefers.mut_spec().preferred_nodes.push("b".into());
        assert_eq!(
            picked(&prefers, &[node("a", 4, 0), node("b", 4, 3)]).as_deref(),
            Some("b"),
            "preferred, with room"
        );
        assert_eq!(
            picked(&prefers, &[node("a", 4, 0), node("b", 4, 4)]).as_deref(),
            Some("a"),
            "preferred, but full"
        );
    }

    #[test]
    fn a_task_stays_off_a_node_that_lacks_what_its_type_needs() {
        let train = Task { task_type: "train".into(), ..Task::default() };
        let mut without = node("a", 4, 0);
        without.unable.push("train".into());
        assert_eq!(picked(&train, &[without.clone(), node("b", 4, 3)]).as_deref(), Some("b"));
        assert_eq!(picked(&train, &[without.clone()]), None);
        let command = Task { task_type: "command".into(), ..Task::default() };
        assert_eq!(
            picked(&command, &[without.clone(), node("b", 4, 3)]).as_deref(),
            Some("a"),
            "other types are not affected"
        );
        let why = supports_type(&train, &without).expect_err("the node is unable").to_string();
        assert_eq!(why, "cannot run tasks of type train; see its log");
    }

    #[test]
    fn workers_and_legacy_agents_get_the_types_that_they_serve() {
        let task = |task_type: &str| Task { task_type: task_type.into(), ..Task::default() };
        let mut workerd = node("w", 4, 0);
        workerd.task_types = TASK_TYPES.iter().map(|name| (*name).to_owned()).collect();
        let mut agent = node("a", 4, 0);
        agent.legacy = true;
        let mut ocr = node("o", 4, 0);
        ocr.task_types.push("ocr".into());
        let all = [workerd.clone(), agent.clone(), ocr.clone()];
        let able = |task: &Task| -> Vec<String> {
            let able = all.iter().filter(|node| supports_type(task, node).is_ok());
            able.map(|node| node.node_id.clone()).collect()
        };
        assert_eq!(able(&task("command")), ["w"]);
        assert_eq!(able(&task("ocr")), ["a", "o"]);
        assert_eq!(able(&task("render")), ["a"]);
        assert_eq!(able(&task("train")), ["w", "a"]);
        let mut from_legacy_client = task("python");
        from_legacy_client.mut_spec().legacy_agents = true;
        assert_eq!(able(&from_legacy_client), ["w", "a"]);
        let why = supports_type(&task("ocr"), &workerd)
            .expect_err("workerd has no such type")
            .to_string();
        assert_eq!(why, "runs no tasks of type ocr");
    }

    #[test]
    fn a_node_is_refused_by_the_first_predicate_that_fails() {
        let constrained = |key: &str, value: &str| {
            let mut task = Task::default();
            let constraint =
                Constraint { key: key.into(), value: value.into(), ..Constraint::default() };
            task.mut_spec().constraints.push(constraint);
            task
        };
        let mut labelled = node("a", 1, 0);
        let label = Label { key: "disk".into(), value: "ssd".into(), ..Label::default() };
        labelled.labels = RepeatedField::from_vec(vec![label]);
        assert_eq!(eligible(&constrained("disk", "ssd"), &labelled), Ok(()));
        assert_eq!(eligible(&constrained("region", "eu"), &labelled), Ok(()));
        let cases = [
            (constrained("disk", "hdd"), "disk is ssd, wanted hdd"),
            (constrained("zone", "1"), "has no zone, wanted 1"),
            (constrained("cloud_provider", "aws"), "has no cloud_provider, wanted aws"),
        ];
        for (task, why) in cases {
            assert_eq!(eligible(&task, &labelled).expect_err("must be refused").to_string(), why);
        }
        labelled.eligibility = Eligibility::CORDONED;
        assert_eq!(
            eligible(&Task::default(), &labelled),
            Err(Unfit::Eligibility(Eligibility::CORDONED))
        );
        labelled.status = NodeStatus::UNKNOWN;
        assert_eq!(eligible(&Task::default(), &labelled), Err(Unfit::Status(NodeStatus::UNKNOWN)));
    }

    #[test]
    fn room_is_counted_per_resource_and_unstated_cpu_is_not_limited() {
        let want = |cpu_milli, memory_bytes, gpus, slots| Resources {
            cpu_milli,
            memory_bytes,
            gpus,
            slots,
            ..Resources::default()
        };
        let mut node = node("a", 2, 1);
        assert_eq!(fits(&want(9_000, 1 << 40, 0, 0), &node), Ok(()));
        assert_eq!(
            fits(&want(0, 0, 1, 0), &node),
            Err(Unfit::Capacity { resource: "gpus", wanted: 1, free: 0 })
        );
        assert_eq!(
            fits(&want(0, 0, 0, 2), &node),
            Err(Unfit::Capacity { resource: "slots", wanted: 2, free: 1 })
        );
        node.mut_capacity().cpu_milli = 1_000;
        node.mut_allocated().cpu_milli = 600;
        assert_eq!(fits(&want(400, 0, 0, 1), &node), Ok(()));
        assert_eq!(
            fits(&want(401, 0, 0, 1), &node),
            Err(Unfit::Capacity { resource: "cpu_milli", wanted: 401, free: 400 })
        );
        node.mut_allocated().slots = 2;
        assert_eq!(
            fits(&want(0, 0, 0, 0), &node),
            Err(Unfit::Capacity { resource: "slots", wanted: 1, free: 0 })
        );
        assert_eq!(over_capacity(&node), None);
        node.mut_allocated().cpu_milli = 1_001;
        assert_eq!(over_capacity(&node), Some("cpu_milli"));
    }
}
