//! The rows of its data that a train job uses.

use crate::common::*;
use protobuf::Message;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::LEDGER_ROUNDS;
use raftgrid_state_machine::{Change, Table, keys, views};

const JOB: &str = "digits";

/// A job with three shards, and the lease epoch of the trainer that sends all gradients.
struct Training {
    world: World,
    epoch: u64,
}

impl Training {
    fn new(change: impl FnOnce(&mut TrainSpec)) -> Self {
        let mut world = World::with_nodes();
        let epochs = world.training(JOB, |train| {
            train.shards = 3;
            train.rounds = 200;
            change(train);
        });
        Self { world, epoch: epochs[0] }
    }

    fn command(
        &mut self,
        round: u64,
        shard: u32,
        [total, first, count]: [u64; 3],
    ) -> CommitGradient {
        let text = format!("g{round}.{shard}");
        let artifact = self.world.begin(JOB, "gradient", &text);
        let Kind::commit_gradient(mut commit) =
            gradient(JOB, round, shard, &trainer(JOB, 0), self.epoch, artifact, &text)
        else {
            unreachable!()
        };
        commit.mut_description().set_rows(RowSpan { total, first, count, ..RowSpan::default() });
        commit
    }

    /// Sends a gradient with the total, first and count of its rows, and checks the outcome.
    fn send(&mut self, round: u64, shard: u32, span: [u64; 3], outcome: Outcome) {
        let commit = self.command(round, shard, span);
        self.world.must(Kind::commit_gradient(commit), outcome);
    }

    fn commit(&mut self, round: u64) {
        let model = self.world.next_model(JOB, round);
        self.world.ok(Kind::commit_model(model));
    }

    fn job_row(&self) -> JobRow {
        views::job_row(&self.world.rows, JOB).expect("memory").expect("submitted")
    }

    fn cursor(&self, round: u64, shard: u32) -> u64 {
        views::row_cursor(&self.world.rows, &self.job_row(), round, shard).expect("memory").first
    }

    /// Returns the first epoch, the last epoch and the used rows of each entry of the audit.
    fn epochs(&self) -> Vec<(u64, u64, u64)> {
        let audit = self.world.audit(JOB);
        assert_eq!(audit.get_rows().fault, "");
        audit
            .get_rows()
            .epochs
            .iter()
            .map(|epochs| (epochs.first, epochs.last, epochs.used))
            .collect()
    }
}

#[test]
fn only_an_accepted_gradient_advances_the_cursor() {
    let mut job = Training::new(|_| ());
    assert!(!job.world.audit(JOB).has_rows());
    job.send(0, 0, [10, 0, 3], Outcome::OK);
    job.send(0, 0, [10, 0, 3], Outcome::DUPLICATE);
    job.send(0, 1, [10, 1, 3], Outcome::STALE);
    assert_eq!([job.cursor(1, 0), job.cursor(1, 1)], [3, 0]);
    assert_eq!(job.cursor(0, 0), 0, "a verification gets the same rows");
    assert_eq!(job.epochs(), [(0, 0, 3)]);
}

#[test]
fn the_audit_of_a_private_job_claims_no_epochs() {
    let mut job = Training::new(|train| train.private = true);
    job.send(0, 0, [10, 0, 3], Outcome::OK);
    assert_eq!(job.cursor(1, 0), 3);
    assert!(!job.world.audit(JOB).has_rows());
}

#[test]
fn impossible_rows_are_refused() {
    let mut job = Training::new(|_| ());
    for span in [[0, 0, 1], [2, 0, 0], [u64::MAX, 0, 1], [2, 0, u64::MAX]] {
        job.send(0, 0, span, Outcome::INVALID);
    }
    job.send(0, 0, [2, 0, 5], Outcome::OK);
    job.send(0, 1, [3, 0, 1], Outcome::INVALID);
    job.send(0, 2, [2, 0, 1], Outcome::INVALID);
    let mut skipped = job.command(0, 1, [2, 0, 1]);
    skipped.mut_description().weight_bits = 0;
    job.world.must(Kind::commit_gradient(skipped), Outcome::INVALID);
    job.send(0, 1, [2, 0, 2], Outcome::OK);
    assert_eq!(job.epochs(), [(0, 1, 2), (2, 4, 1)], "the shard without rows holds no epoch open");
}

#[test]
fn a_shard_that_missed_rounds_continues_at_its_cursor() {
    let mut job = Training::new(|train| train.quorum = 1);
    for (round, shard, first) in [(0, 0, 0), (1, 1, 0), (2, 1, 2), (3, 0, 2)] {
        assert_eq!(job.cursor(round, shard), first);
        job.send(round, shard, [10, first, 2], Outcome::OK);
        job.commit(round);
    }
    job.send(4, 0, [10, 2, 2], Outcome::STALE);
    assert_eq!([job.cursor(3, 0), job.cursor(4, 0)], [2, 4]);
    assert_eq!(job.epochs(), [(0, 0, 7), (1, 1, 1)]);
}

#[test]
fn the_account_outlives_the_ledger() {
    let mut job = Training::new(|train| train.shards = 1);
    job.world.unchecked = true;
    let rounds = LEDGER_ROUNDS + 5;
    for round in 0..rounds {
        job.send(round, 0, [10, 3 * round, 3], Outcome::OK);
        job.commit(round);
    }
    job.world.check();
    assert_eq!(job.job_row().pruned_rows, [15]);
    assert_eq!(job.epochs(), [(0, 30, 10), (31, 31, 5)]);
}

#[test]
fn the_audit_finds_gaps_and_overlaps() {
    let mut job = Training::new(|train| train.shards = 1);
    for round in 0..2 {
        job.send(round, 0, [10, 3 * round, 3], Outcome::OK);
        job.commit(round);
    }
    let cases = [
        (4, 2, "round 1 shard 0: a gap of 1 rows"),
        (1, 5, "round 1 shard 0: an overlap of 2 rows"),
        (3, 1, "at the cursor of shard 0: a gap of 2 rows"),
    ];
    for (first, count, fault) in cases {
        let mut row = views::contributions(&job.world.rows, JOB, 1).expect("memory").remove(0);
        row.mut_description().set_rows(RowSpan { total: 10, first, count, ..RowSpan::default() });
        let key = keys::contribution(job.job_row().sequence, 1, 0);
        let value = Some(row.write_to_bytes().expect("a row can be encoded"));
        job.world.rows.write(&[Change { table: Table::Contribution, key, value }]);
        let audit = job.world.audit(JOB);
        assert_eq!(audit.get_rows().fault, fault);
        assert!(!audit.ledger_hash_verified, "the hash covers the rows");
    }
}
