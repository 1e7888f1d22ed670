//! Which steps a client can compute again.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, JobReplayRequest};
use raftgrid_state_machine::views;

use crate::common::*;

const JOB: &str = "digits";

/// Returns the rounds of the steps, and the nearest rounds.
fn replay(world: &World, round: u64) -> (Vec<u64>, Vec<u64>) {
    let request = JobReplayRequest { job_id: JOB.to_owned(), round, ..Default::default() };
    let found = views::job_replay(&world.rows, &request).expect("memory").expect("the job exists");
    let rounds = found.steps.iter().map(|step| step.round).collect();
    (rounds, found.nearest_rounds)
}

#[test]
fn recent_and_kept_rounds_have_a_replay_and_others_name_the_nearest() {
    let mut world = World::with_nodes();
    let epoch = world.training(JOB, |train| {
        train.shards = 1;
        train.trainers = 1;
        train.rounds = 999;
        train.keep_bytes = 0;
    })[0];
    for round in 0..300 {
        world.unchecked = round % 100 != 99;
        world.gradient(JOB, round, 0, 0, epoch, &format!("gradient {round}"));
        let model = world.next_model(JOB, round);
        world.ok(Kind::commit_model(model));
    }
    for round in 201..300 {
        assert_eq!(replay(&world, round), (vec![round], vec![]));
    }
    assert_eq!(replay(&world, 300), (vec![], vec![299]));
    let row = views::job_row(&world.rows, JOB).expect("memory").expect("the job exists");
    let kept = &row.get_job().kept_rounds;
    let gap = kept.windows(2).find(|pair| pair[0] + 1 < pair[1]).expect("old rounds are thin");
    assert!(gap[1] < 200, "{kept:?}");
    assert_eq!(replay(&world, gap[0]), (vec![gap[0]], vec![]));
    assert_eq!(replay(&world, gap[0] + 1), (vec![], gap.to_vec()));
}
