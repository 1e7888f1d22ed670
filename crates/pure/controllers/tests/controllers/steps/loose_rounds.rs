//! Tests rounds that do not wait for all shards, with the real state machine: workers of different
//! speed, shards without an answer, and failing leaders and workers.

use raftgrid_proto::v1::{
    AuditJobResponse, Command_oneof_kind as Kind, JobPhase, Outcome, ResumeJob, TrainSpec,
};
use raftgrid_state_machine::views;

use crate::steps::cluster::{Cluster, ROUNDS, SHARDS};

fn cluster(paces_ms: &[u64], verify: f64, change: impl FnOnce(&mut TrainSpec)) -> Cluster {
    let mut cluster = Cluster::new(paces_ms.len());
    for (worker, pace_ms) in cluster.workers.iter_mut().zip(paces_ms) {
        worker.pace_ms = *pace_ms;
    }
    cluster.submit_with(paces_ms.len() as u32, verify, change);
    cluster
}

/// Checks that no contribution was lost or counted twice and that the ledger hash is valid.
fn audit(cluster: &Cluster) -> AuditJobResponse {
    let audit = views::audit(&cluster.rows, "digits", false)
        .expect("rows in memory can be read")
        .expect("the job exists");
    assert_eq!((audit.lost, audit.duplicated, audit.mismatches), (0, 0, 0), "{audit:?}");
    assert!(audit.ledger_hash_verified);
    audit
}

#[test]
fn loose_rounds_survive_lost_leaders_workers_and_proposals() {
    type Change = fn(&mut TrainSpec);
    let quorum: Change = |train| train.quorum = 3;
    let deadline: Change = |train| {
        train.min_contributions = 3;
        train.round_deadline_ms = 300;
        train.extensions_max = 1_000;
    };
    for (rule, change) in [("quorum", quorum), ("deadline", deadline)] {
        for killed in 0..3 {
            let mut cluster = cluster(&[10, 30, 60], 0.1, change);
            cluster.lossy = true;
            let mut elections = 0;
            let mut dead = false;
            let job = cluster.run(240_000, |cluster| {
                let done = cluster.job().get_job().rounds_committed;
                if (elections == 0 && done >= 3) || (elections == 1 && done >= 8) {
                    elections += 1;
                    cluster.elect();
                }
                if !dead && done >= 5 {
                    dead = true;
                    cluster.workers[killed].alive = false;
                    cluster.workers[killed].trainers.clear();
                }
            });
            assert_eq!(
                job.get_job().phase,
                JobPhase::JOB_COMPLETED,
                "{rule}, worker {killed}: {}",
                job.get_job().reason
            );
            assert_eq!((elections, dead), (2, true));
            audit(&cluster);
        }
    }
}

#[test]
fn an_unanswered_shard_is_left_out_at_every_deadline() {
    let mut cluster = cluster(&[0, 0, 0], 0.0, |train| {
        train.min_contributions = SHARDS - 1;
        train.round_deadline_ms = 300;
    });
    cluster.unanswered_shard = Some(4);
    let job = cluster.run(120_000, |_| ());
    assert_eq!(job.get_job().phase, JobPhase::JOB_COMPLETED, "{}", job.get_job().reason);
    let audit = audit(&cluster);
    assert_eq!(
        (audit.rounds_by_deadline, audit.accepted),
        (ROUNDS, ROUNDS * u64::from(SHARDS - 1))
    );
}

#[test]
fn a_shard_is_taken_from_a_trainer_that_hangs() {
    let mut cluster = cluster(&[0, 1_000_000], 0.0, |train| {
        train.round_deadline_ms = 300;
        train.extensions_max = 3;
    });
    let job = cluster.run(240_000, |_| ());
    assert_eq!(job.get_job().phase, JobPhase::JOB_COMPLETED, "{}", job.get_job().reason);
    let audit = audit(&cluster);
    assert_eq!((audit.accepted, audit.rounds_by_deadline), (ROUNDS * u64::from(SHARDS), 0));
    assert!(audit.extensions >= 1);
}

#[test]
fn a_paused_job_waits_and_continues() {
    let mut cluster = cluster(&[0, 0, 0], 0.0, |train| {
        train.round_deadline_ms = 300;
        train.extensions_max = 1;
    });
    cluster.unanswered_shard = Some(2);
    let mut paused_for = 0;
    let job = cluster.run(120_000, |cluster| {
        if cluster.job().get_job().phase != JobPhase::JOB_PAUSED {
            return;
        }
        paused_for += 1;
        // Long enough for every lease to be renewed many times.
        if paused_for == 1_000 {
            cluster.unanswered_shard = None;
            let resume = ResumeJob { job_id: "digits".into(), ..ResumeJob::default() };
            assert_eq!(cluster.propose_one(Kind::resume_job(resume)).outcome, Outcome::OK);
        }
    });
    assert_eq!(
        (job.get_job().phase, paused_for),
        (JobPhase::JOB_COMPLETED, 1_000),
        "{}",
        job.get_job().reason
    );
    let audit = audit(&cluster);
    assert_eq!((audit.accepted, audit.extensions), (ROUNDS * u64::from(SHARDS), 2));
}

#[test]
fn all_shards_take_part_equally_often_also_with_a_slow_trainer() {
    const ROUNDS: u64 = 240;
    for (shards, quorum, paces_ms) in [
        (6, 5, &[40, 40, 60][..]),
        (6, 4, &[40, 40, 40]),
        (4, 3, &[40, 40, 40, 60]),
        (6, 4, &[40, 40, 200]),
    ] {
        let mut cluster = cluster(paces_ms, 0.0, |train| {
            train.shards = shards;
            train.quorum = quorum;
            train.rounds = ROUNDS;
        });
        let mut took_part: Vec<Vec<u32>> = Vec::new();
        let job = cluster.run(600_000, |cluster| {
            while (took_part.len() as u64) < cluster.job().get_job().rounds_committed {
                let rows = views::contributions(&cluster.rows, "digits", took_part.len() as u64)
                    .expect("memory");
                took_part.push(
                    rows.iter().filter(|row| !row.digest.is_empty()).map(|row| row.shard).collect(),
                );
            }
        });
        assert_eq!(job.get_job().phase, JobPhase::JOB_COMPLETED, "{}", job.get_job().reason);
        let count = |from: usize| -> Vec<u64> {
            let rounds = |shard| {
                took_part[from..].iter().filter(|shards| shards.contains(&shard)).count() as u64
            };
            (0..shards).map(rounds).collect()
        };
        let audit = audit(&cluster);
        assert_eq!(audit.shard_rounds, count(audit.verified_from_round as usize));
        let fair = ROUNDS * u64::from(quorum) / u64::from(shards);
        let furthest = count(0).iter().map(|rounds| rounds.abs_diff(fair)).max();
        assert!(furthest <= Some(fair / 8), "{quorum} of {shards}, {paces_ms:?}: {:?}", count(0));
    }
}
