//! The archive of a train job, and audits that must fail.

use std::collections::BTreeMap;

use crate::common::*;
use protobuf::Message;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::{ARCHIVE_EVERY_ROUNDS, LEDGER_ROUNDS};
use raftgrid_state_machine::{Change, LEDGER_KIND, LedgerCheck, Rows, TABLES, Table, keys, views};

#[derive(Clone, Copy, Debug, PartialEq)]
enum History {
    Plain,
    Branch,
    WentBack,
    WorkersSum,
}

const HISTORIES: [History; 4] =
    [History::Plain, History::Branch, History::WentBack, History::WorkersSum];

/// A job with two shards and one trainer, and the leader's part in its archive and deletions.
#[derive(Clone)]
struct Training {
    world: World,
    name: &'static str,
    epoch: u64,
    history: History,
    files: BTreeMap<u64, Vec<u8>>,
}

impl Training {
    fn new(history: History) -> Self {
        let mut world = World::with_nodes();
        let epoch = world.training("first", |train| {
            train.trainers = 1;
            train.rounds = 1_000_000;
            train.keep_bytes = 0;
        })[0];
        world.unchecked = true;
        Self { world, name: "first", epoch, history, files: BTreeMap::new() }
    }

    /// Has six rounds. The first three may be those of another job.
    fn of(history: History) -> Self {
        let mut training = Self::new(history);
        training.train_to(5);
        training.fork_at(3);
        training.train_to(6);
        training
    }

    fn sequence(&self) -> u64 {
        views::job_row(&self.world.rows, self.name).expect("memory").expect("it exists").sequence
    }

    fn send(&mut self, round: u64, shard: u32, text: &str) {
        let task_id = trainer(self.name, 0);
        let kind = gradient(self.name, round, shard, &task_id, self.epoch, 0, text);
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        let rows = RowSpan { total: 100, first: 5 * round, count: 5, ..RowSpan::default() };
        commit.mut_description().set_rows(rows);
        commit.mut_description().metrics_json = format!("{{\"loss\":{round}.5}}");
        if self.history == History::WorkersSum {
            commit.mut_holder().address = "10.0.0.1:7".into();
        } else {
            commit.artifact_id = self.world.begin(self.name, "gradient", text);
        }
        self.world.run(Kind::commit_gradient(commit));
    }

    fn train_to(&mut self, rounds: u64) {
        for round in self.world.job(self.name).rounds_committed..rounds {
            (0..2).for_each(|shard| self.send(round, shard, &format!("g{round}.{shard}")));
            let mut commit = self.world.next_model(self.name, round);
            commit.update_digest = sha(&format!("u{round} of attempt {}", self.epoch));
            commit.metrics_json.clear();
            self.world.ok(Kind::commit_model(commit));
            if (round + 1) % ARCHIVE_EVERY_ROUNDS == 0 {
                self.archive();
                self.confirm_deletions();
                self.world.log.clear();
            }
        }
    }

    fn archive(&mut self) {
        let job_sequence = self.sequence();
        let next = views::next_segment(&self.world.rows, job_sequence).expect("memory");
        let next = next.expect("it has rows");
        let mut bytes = Vec::new();
        for older in &next.merged {
            bytes.extend(self.files.remove(older).expect("it was stored"));
        }
        bytes.extend(encoded(&next.rows));
        let Kind::begin_artifact(upload) = begin("", LEDGER_KIND, "", "x") else { unreachable!() };
        let upload = BeginArtifact { total_bytes: bytes.len() as u64, ..upload };
        let artifact_id = self.world.ok(Kind::begin_artifact(upload)).number;
        let command = Kind::archive_rounds(ArchiveRounds {
            job_sequence,
            first_round: next.rounds.start,
            end_round: next.rounds.end,
            artifact_id,
            receipts: receipts("x"),
            ..ArchiveRounds::default()
        });
        self.world.ok(command.clone());
        self.world.must(command, Outcome::PRECONDITION);
        self.world.must(delete_artifact(artifact_id, false), Outcome::PRECONDITION);
        self.files.insert(artifact_id, bytes);
        for older in next.merged {
            self.world.ok(delete_artifact(older, true));
        }
    }

    /// The row of a deleted artifact stays until the leader has done this.
    fn confirm_deletions(&mut self) {
        let mut deleted = Vec::new();
        let mut collect = |_: &[u8], value: &[u8]| {
            let row = ArtifactRow::parse_from_bytes(value).unwrap();
            if row.state == ArtifactState::ARTIFACT_DELETING {
                deleted.push(row.artifact_id);
            }
            true
        };
        self.world.rows.scan(Table::Artifact, &[], &[], &mut collect).expect("memory");
        for artifact_id in deleted {
            self.world.ok(delete_artifact(artifact_id, true));
        }
    }

    fn cancel(&mut self) {
        self.world
            .ok(Kind::cancel_job(CancelJob { job_id: self.name.into(), ..Default::default() }));
        self.world.cancel_and_expire(&trainer(self.name, 0));
    }

    fn delete(&mut self, sequence: u64) {
        let command = DeleteEnded { job_sequences: vec![sequence], ..DeleteEnded::default() };
        let mut replies = (0..100).map(|_| self.world.ok(Kind::delete_ended(command.clone())));
        assert!(replies.any(|reply| reply.number == 1));
    }

    /// Branches or goes back, if that is the job's history. The old job is deleted.
    fn fork_at(&mut self, round: u64) {
        if matches!(self.history, History::Plain | History::WorkersSum) {
            return;
        }
        let old = self.sequence();
        self.cancel();
        if self.history == History::Branch {
            let mut spec = self.world.job(self.name).take_spec();
            spec.mut_train().origin = format!("{}@{round}", self.name);
            self.name = "branch";
            spec.name = self.name.into();
            self.world.ok(submit_job(spec));
        } else {
            let mut resume = ResumeJob { job_id: self.name.into(), ..ResumeJob::default() };
            resume.mut_changes().from_round = round;
            self.world.ok(Kind::resume_job(resume));
        }
        self.delete(old);
        self.epoch = self.world.assign(&trainer(self.name, 0), NODES[1]);
        let model = self.world.begin(self.name, "model", "m0");
        self.world.ok(model_0(self.name, self.epoch, model, "m0"));
    }

    /// Reads all rounds as a client does.
    fn ledger(&self) -> Vec<LedgerRound> {
        let mut rounds = Vec::new();
        while let Some(mut page) =
            views::job_ledger(&self.world.rows, self.name, rounds.len() as u64).expect("memory")
        {
            if let Ok(id) = page.artifact.parse() {
                assert!(views::find_artifact(&self.world.rows, &page.artifact).unwrap().is_some());
                page.rounds = LedgerRounds::parse_from_bytes(&self.files[&id]).unwrap().rounds;
            }
            let wanted = rounds.len() as u64..page.end_round;
            rounds.extend(page.rounds.into_iter().filter(|it| wanted.contains(&it.round)));
        }
        rounds
    }

    fn fault(&self, ledger: &[LedgerRound]) -> Option<String> {
        let mut check = LedgerCheck::default();
        ledger.iter().for_each(|round| check.add(round));
        check.finish(&self.world.audit(self.name)).err().map(|fault| fault.to_string())
    }

    /// Returns the replica's own audit after a change of both contributions to round 4.
    fn audit_after(&self, damage: fn(&mut ContributionRow)) -> AuditJobResponse {
        let mut world = self.world.clone();
        for mut row in views::contributions(&world.rows, self.name, 4).expect("memory") {
            damage(&mut row);
            let key = keys::contribution(self.sequence(), row.round, row.shard);
            let value = Some(encoded(&row));
            world.rows.write(&[Change { table: Table::Contribution, key, value }]);
        }
        world.audit(self.name)
    }

    fn bytes(&self, tables: impl IntoIterator<Item = Table>) -> usize {
        let mut bytes = 0;
        for table in tables {
            let mut count = |key: &[u8], value: &[u8]| {
                bytes += key.len() + value.len();
                true
            };
            self.world.rows.scan(table, &[], &[], &mut count).expect("memory");
        }
        bytes
    }
}

#[test]
fn each_check_of_the_archive_fails_in_each_kind_of_job() {
    type Damage = fn(&mut LedgerRound);
    let damages: [(&str, Damage); 7] = [
        ("it is missing", |round| round.round += 1),
        ("its hash is wrong", |round| round.model_blake3[0] ^= 1),
        ("a gradient is lost", |round| round.entries.truncate(1)),
        ("a shard is counted twice", |round| round.entries[1].shard = 0),
        ("a shard skips or repeats rows", |round| round.entries[1].mut_rows().first -= 1),
        ("its hash is wrong", |round| round.entries[1].digest[0] ^= 1),
        ("its hash is wrong", |round| round.update_digest[0] ^= 1),
    ];
    for history in HISTORIES {
        let training = Training::of(history);
        assert_eq!(training.fault(&training.ledger()), None, "{history:?}");
        assert!(training.fault(&training.ledger()[..5]).is_some(), "{history:?}");
        for (what, damage) in damages {
            for round in [1, 4] {
                let mut ledger = training.ledger();
                damage(&mut ledger[round]);
                let fault = training.fault(&ledger).unwrap_or_default();
                assert!(
                    fault.starts_with(&format!("round {round}: {what}")),
                    "{history:?}: {fault}"
                );
            }
        }
    }
}

#[test]
fn each_check_of_the_newest_rows_fails_in_each_kind_of_job() {
    for history in HISTORIES {
        let training = Training::of(history);
        let good = training.audit_after(|_| ());
        assert_eq!((good.lost, good.duplicated, good.get_rows().get_fault()), (0, 0, ""));
        assert!(good.ledger_hash_verified);
        assert_eq!(training.audit_after(|row| row.digest.clear()).lost, 2);
        assert_eq!(training.audit_after(|row| row.artifact_id = 7).duplicated, 1);
        assert!(!training.audit_after(|row| row.digest[0] ^= 1).ledger_hash_verified);
        let gap = training.audit_after(|row| row.mut_description().mut_rows().first += 1);
        assert!(gap.get_rows().fault.contains("a gap"));
    }
}

#[test]
fn a_mismatch_counts_as_long_as_the_model_comes_from_its_round() {
    for history in HISTORIES {
        for round in [2, 3] {
            let mut training = Training::new(history);
            training.train_to(5);
            training.send(round, 0, "other bytes");
            training.fork_at(3);
            training.train_to(6);
            training.world.check();
            let audit = training.world.audit(training.name);
            let is_discarded = round == 3 && matches!(history, History::Branch | History::WentBack);
            let expected = if is_discarded { (0, "unverified") } else { (1, "no") };
            assert_eq!((audit.mismatches, &*audit.reproducible), expected, "{history:?} {round}");
        }
    }
}

#[test]
fn the_archive_has_all_rounds_and_goes_with_the_last_job_that_comes_from_it() {
    for history in [History::Branch, History::WentBack] {
        let mut training = Training::new(history);
        training.train_to(2 * ARCHIVE_EVERY_ROUNDS + 1);
        training.fork_at(2 * ARCHIVE_EVERY_ROUNDS - 1);
        training.train_to(2 * LEDGER_ROUNDS);
        training.world.check();
        let ledger = training.ledger();
        assert_eq!(training.fault(&ledger), None);
        let entry = &ledger[7].entries[1];
        assert_eq!((&*entry.node_id, &*entry.loss, entry.get_rows().first), (NODES[0], "7.5", 35));

        training.cancel();
        training.delete(training.sequence());
        assert_eq!(training.bytes([Table::Archive, Table::ArchivedRound, Table::Usage]), 0);
    }
}

/// Compares the size of the state after each of these numbers of rounds with that after the first.
fn assert_flat_state(rounds: &[u64]) {
    let mut training = Training::new(History::Plain);
    let mut sizes = Vec::new();
    for rounds in rounds {
        training.train_to(*rounds);
        // The curve keeps 2,048 more points each time the rounds double.
        let curve = training.bytes([Table::CurvePoint]);
        let others = training.bytes(TABLES) - curve;
        println!("{rounds} rounds: {others} bytes, and {curve} for the curve");
        assert!(curve < 1 << 20, "{curve}");
        sizes.push(others);
    }
    // Numbers get more digits, and each 32 MiB of the archive have a row.
    assert!(sizes.iter().all(|size| *size < sizes[0] * 12 / 10), "{sizes:?}");
    assert_eq!(training.fault(&training.ledger()), None);
}

#[test]
fn the_state_stays_flat_once_the_ledger_is_full() {
    assert_flat_state(&[2 * LEDGER_ROUNDS, 4 * LEDGER_ROUNDS]);
}

#[test]
#[ignore = "it takes minutes; the campaign `scale` runs it"]
fn campaign_the_state_stays_flat_over_a_million_rounds() {
    assert_flat_state(&[1_024, 102_400, 1_000_000]);
}
