//! Each GPU of a node is matched and given out by itself.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

fn ask(world: &mut World, task_id: &str, bytes: u64) {
    world.ok(submit(task_id, |spec| {
        spec.mut_resources().gpus = 1;
        let key = "gpu_memory_bytes".into();
        let value = bytes.to_string();
        spec.constraints.push(Constraint {
            key,
            value,
            operator: Operator::OP_AT_LEAST,
            ..Constraint::default()
        });
    }));
}

#[test]
fn a_task_gets_the_smallest_free_card_that_suits_it() {
    let mut world = World::new();
    let gpu =
        |(id, memory_bytes): (&str, u64)| Gpu { id: id.into(), memory_bytes, ..Gpu::default() };
    let mut node = Node { node_id: "desk".into(), ..Node::default() };
    node.gpus = [("large", 48), ("small", 2), ("tiny", 1)].into_iter().map(gpu).collect();
    node.set_capacity(Resources { slots: 4, gpus: 3, ..Resources::default() });
    world.ok(Kind::register_node(RegisterNode {
        node: Some(node).into(),
        boot_nonce: 1,
        ..RegisterNode::default()
    }));
    for (task_id, bytes) in [("modest", 2), ("first", 40), ("second", 40)] {
        ask(&mut world, task_id, bytes);
    }
    world.assign("modest", "desk");
    let epoch = world.assign("first", "desk");
    assert_eq!(
        [&world.task("modest").gpu_ids[0], &world.task("first").gpu_ids[0]],
        ["small", "large"]
    );

    world.run(assign(&[("second", "desk")]));
    assert_eq!(world.task("second").status, TaskStatus::PENDING, "only the tiny card is free");
    let demand = views::demand(&world.rows).expect("memory does not fail");
    assert_eq!(
        demand.iter().map(|(shape, tasks)| (shape.gpus, *tasks)).collect::<Vec<_>>(),
        [(1, 1)]
    );

    world.ok(report("first", epoch, TaskStatus::COMPLETED, |_| ()));
    world.assign("second", "desk");
    assert_eq!(world.task("second").gpu_ids.to_vec(), ["large"]);
}
