//! Tasks that take GPUs if the cluster has or had any.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

use crate::common::*;

fn register(world: &mut World, change: impl FnOnce(&mut Node)) {
    let mut register = RegisterNode { boot_nonce: world.index, ..RegisterNode::default() };
    register.generation = world.index;
    register.mut_node().node_id = "rented".into();
    change(register.mut_node());
    world.ok(Kind::register_node(register));
}

fn gpus(world: &World, task_id: &str) -> u32 {
    world.task(task_id).get_spec().get_resources().gpus
}

#[test]
fn a_task_gets_gpus_that_come_later_are_broken_or_are_gone() {
    let kinds: [fn(&mut Node); 2] =
        [|it| it.mut_capacity().gpus = 8, |it| it.has_broken_gpus = true];
    for with_gpus in kinds {
        let mut world = World::with_nodes();
        world.raise_version();
        let epoch = world.running("running", |spec| spec.gpus_if_any = 2);
        world.ok(submit("early", |spec| spec.gpus_if_any = 2));
        world.submit("plain");
        assert_eq!(gpus(&world, "early"), 0);
        register(&mut world, with_gpus);
        assert_eq!(["early", "running", "plain"].map(|id| gpus(&world, id)), [2, 0, 0]);
        register(&mut world, |_| ());
        world.ok(submit("late", |spec| spec.gpus_if_any = 2));
        world.ok(expire("running", epoch));
        assert_eq!(["late", "running"].map(|id| gpus(&world, id)), [2, 2]);
    }
}

#[test]
fn a_resumed_trainer_keeps_the_gpu_that_its_job_did_not_ask_for() {
    let mut world = World::with_nodes();
    world.raise_version();
    let mut spec = train_spec("digits");
    spec.mut_task().gpus_if_any = 1;
    spec.mut_train().trainers = 1;
    world.ok(submit_job(spec));
    register(&mut world, |node| node.mut_capacity().gpus = 8);
    let trainer = trainer("digits", 0);
    let epoch = world.assign(&trainer, "rented");
    world.ok(report(&trainer, epoch, TaskStatus::COMPLETED, |_| ()));
    world.ok(Kind::resume_job(ResumeJob { job_id: "digits".into(), ..ResumeJob::default() }));
    assert_eq!((world.task(&trainer).status, gpus(&world, &trainer)), (TaskStatus::PENDING, 1));
}

#[test]
fn an_upgraded_cluster_counts_the_gpus_that_it_has() {
    let mut world = World::with_nodes();
    register(&mut world, |node| node.mut_capacity().gpus = 8);
    world.ok(submit("a", |spec| spec.gpus_if_any = 1));
    assert_eq!(gpus(&world, "a"), 0, "an older replica would disagree");
    world.raise_version();
    assert_eq!(gpus(&world, "a"), 1);
}
