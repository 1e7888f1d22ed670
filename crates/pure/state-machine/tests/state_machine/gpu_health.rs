//! Cards with faults and obstacles.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

use crate::common::*;

const CARDS: [(&str, &str); 3] = [("GPU-a", "small"), ("GPU-b", "large"), ("GPU-c", "large")];

fn register(world: &mut World, node_id: &str, problems: &[GpuProblem]) {
    let gpu = |(id, model): (&str, &str)| Gpu { id: id.into(), model: model.into(), ..Gpu::new() };
    let mut register = RegisterNode { boot_nonce: world.index + 1, ..RegisterNode::default() };
    register.gpu_problems = problems.into();
    register.mut_node().node_id = node_id.into();
    register.mut_node().gpus = CARDS.into_iter().map(gpu).collect();
    register.mut_node().mut_capacity().slots = 4;
    world.ok(Kind::register_node(register));
}

fn world() -> World {
    let mut world = World::with_nodes();
    world.raise_version();
    register(&mut world, "box", &[]);
    world
}

fn fault(id: &str) -> GpuProblem {
    GpuProblem { id: id.into(), fault: "it needs a reset".into(), ..GpuProblem::default() }
}

fn report_gpus(world: &mut World, problems: &[GpuProblem]) {
    let incarnation = world.node("box").incarnation;
    let report = ReportGpus { node_id: "box".into(), incarnation, ..ReportGpus::default() };
    world.ok(Kind::report_gpus(ReportGpus { problems: problems.into(), ..report }));
}

/// Returns the cards that a new task gets, and frees them again.
fn cards_for(world: &mut World, node_id: &str, count: u32) -> Vec<String> {
    let task_id = format!("task-{}", world.index);
    world.ok(submit(&task_id, |spec| spec.mut_resources().gpus = count));
    world.run(assign(&[(&task_id, node_id)]));
    let task = world.task(&task_id);
    world.run(report(&task_id, task.lease_epoch, TaskStatus::COMPLETED, |_| ()));
    task.gpu_ids.into_vec()
}

#[test]
fn a_task_gets_cards_of_one_model_if_enough_are_free() {
    let mut world = world();
    assert_eq!(cards_for(&mut world, "box", 2), ["GPU-b", "GPU-c"]);
    assert_eq!(cards_for(&mut world, "box", 3), ["GPU-a", "GPU-b", "GPU-c"]);
}

#[test]
fn an_obstacle_lasts_while_it_is_reported() {
    let mut world = world();
    let used = GpuProblem { id: "GPU-a".into(), obstacle: "used".into(), ..GpuProblem::default() };
    report_gpus(&mut world, &[used]);
    assert_eq!(cards_for(&mut world, "box", 1), ["GPU-b"]);
    assert_eq!(cards_for(&mut world, "box", 3), [""; 0]);
    report_gpus(&mut world, &[]);
    assert_eq!(cards_for(&mut world, "box", 1), ["GPU-a"]);
}

#[test]
fn a_fault_follows_its_card_to_another_node_until_it_is_cleared() {
    let mut world = world();
    register(&mut world, "box", &[fault("GPU-a")]);
    report_gpus(&mut world, &[]);
    assert_eq!(cards_for(&mut world, "box", 1), ["GPU-b"]);
    let incarnation = world.node("box").incarnation;
    world.ok(Kind::deregister(Deregister {
        node_id: "box".into(),
        incarnation,
        ..Deregister::new()
    }));
    register(&mut world, "renamed", &[]);
    assert_eq!(world.node("renamed").gpus[0].fault, "it needs a reset");
    let clear = ClearGpuFaults { node_id: "renamed".into(), ..ClearGpuFaults::default() };
    world.ok(Kind::clear_gpu_faults(clear));
    register(&mut world, "renamed", &[]);
    assert_eq!(cards_for(&mut world, "renamed", 1), ["GPU-a"]);
}

#[test]
fn a_fault_queues_only_the_task_of_its_card_again_and_uses_no_retry() {
    let mut world = world();
    let [epoch, _] = ["hit", "spared"].map(|task_id| {
        world.ok(submit(task_id, |spec| spec.mut_resources().gpus = 1));
        world.assign(task_id, "box")
    });
    report_gpus(&mut world, &[fault("GPU-a")]);
    assert_eq!(world.task("spared").phase, Phase::PHASE_LEASED);
    assert_eq!(world.task("hit").phase, Phase::PHASE_STOPPING);
    world.ok(report("hit", epoch, TaskStatus::FAILED, |_| ()));
    assert_eq!(world.row("hit").user_failures, 0);
    world.assign("hit", "box");
    assert_eq!(world.task("hit").gpu_ids.to_vec(), ["GPU-c"]);
}

#[test]
fn a_cluster_with_older_replicas_ignores_the_problems() {
    let mut world = World::with_nodes();
    register(&mut world, "box", &[fault("GPU-a")]);
    assert_eq!(cards_for(&mut world, "box", 2), ["GPU-a", "GPU-b"]);
}
