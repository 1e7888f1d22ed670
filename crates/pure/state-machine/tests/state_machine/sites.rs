//! Shards that are tied to sites.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

/// Returns the epochs of the trainers at north and south.
fn federation(min_contributions: u32) -> (World, Vec<u64>) {
    let mut world = World::new();
    let sites = ["north", "south"];
    for (node_id, site) in NODES.into_iter().zip(sites) {
        let mut node = Node { node_id: node_id.into(), ..Node::default() };
        node.labels.push(Label { key: "site".into(), value: site.into(), ..Label::default() });
        world.ok(Kind::register_node(RegisterNode {
            node: Some(node).into(),
            boot_nonce: 1,
            ..Default::default()
        }));
    }
    let epochs = world.training("job", |train| {
        train.sites = sites.into_iter().map(String::from).collect();
        train.min_contributions = min_contributions;
    });
    (world, epochs)
}

#[test]
fn another_site_can_neither_compute_nor_verify_a_shard() {
    let (mut world, epochs) = federation(0);
    let mut assign = |shard, verify| {
        let lease = lease(shard, &trainer("job", 0), epochs[0], verify);
        world.run(assign_shards("job", 0, vec![lease]));
        world.assignments("job", 0).len()
    };
    assert_eq!([assign(1, false), assign(1, true), assign(0, false)], [0, 0, 1]);
    assert_ne!(world.gradient("job", 0, 1, 0, epochs[0], "of north's data").outcome, Outcome::OK);
}

#[test]
fn a_round_closes_without_a_site_only_if_the_job_allows_it() {
    for (min_contributions, closes) in [(0, false), (1, true)] {
        let (mut world, epochs) = federation(min_contributions);
        assert_eq!(world.gradient("job", 0, 0, 0, epochs[0], "north").outcome, Outcome::OK);
        world.run(Kind::seal_round(SealRound {
            job_id: "job".into(),
            trainers_are_away: true,
            ..SealRound::default()
        }));
        assert_eq!(world.round("job", 0).sealed_by == "absence", closes);
    }
}

#[test]
fn a_job_ends_if_the_trainer_of_a_site_that_it_needs_has_failed() {
    for (min_contributions, phase) in [(0, JobPhase::JOB_FAILED), (1, JobPhase::JOB_RUNNING)] {
        let (mut world, epochs) = federation(min_contributions);
        world.ok(report(&trainer("job", 1), epochs[1], TaskStatus::FAILED, |it| it.exit_code = 65));
        assert_eq!(world.job("job").phase, phase);
    }
}
