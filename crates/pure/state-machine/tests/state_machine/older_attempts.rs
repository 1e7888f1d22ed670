//! Random commands for attempts that have ended. All must be refused and change no row.

use crate::common::*;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{KvWrite, Table};

const JOB: &str = "digits";
const CASES: u32 = 1_000;
/// Number of gradients that were begun and not committed.
const BEGUN: u32 = 20;

/// Two trainers and another task. Each has had several attempts, and the newest one is open.
struct Past {
    world: World,
    /// The (task, lease epoch) pairs of ended attempts.
    older: Vec<(String, u64)>,
    /// The (artifact id, content) pairs of begun gradients.
    begun: Vec<(u64, String)>,
}

impl Past {
    fn new() -> Self {
        let mut world = World::with_nodes();
        let mut newest = world.training(JOB, |_| ());
        newest.push(world.running("alone", |_| ()));
        let tasks = [trainer(JOB, 0), trainer(JOB, 1), "alone".to_owned()];
        let mut older = Vec::new();
        let mut nonce = 1;
        for attempt in 0..5 {
            for at in 0..tasks.len() {
                if attempt % 2 == 0 {
                    world.ok(expire(&tasks[at], newest[at]));
                } else {
                    // The node restarts and loses its tasks.
                    nonce += 1;
                    let node = world.task(&tasks[at]).assigned_node_id.clone();
                    assert_eq!(world.register(&node, nonce).outcome, Outcome::OK);
                }
                world.now_ms += 3_600_000;
                for ((task, epoch), node) in
                    tasks.iter().zip(&mut newest).zip(["node-a", "node-b", "node-c"])
                {
                    if world.row(task).open_epoch == 0 {
                        older.push((task.clone(), *epoch));
                        *epoch = world.assign(task, node);
                    }
                }
            }
        }
        assert!(
            tasks.iter().all(|task| older.iter().filter(|(older, _)| older == task).count() >= 3),
            "{older:?}"
        );
        let mut begun = Vec::new();
        for number in 0..BEGUN {
            let text = format!("g{number}");
            begun.push((world.begin(JOB, "gradient", &text), text));
        }
        world.ok(KvWrite::put("kept", b"as it is".to_vec()).into_kind());
        Self { world, older, begun }
    }

    /// All rows, except for those that every entry changes.
    fn rows(&self) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
        let rows = self
            .world
            .rows
            .iter()
            .filter(|(table, ..)| ![Table::Meta, Table::Digest].contains(table));
        rows.map(|(table, key, value)| (table, key.to_vec(), value.to_vec())).collect()
    }
}

/// The random parts of a command.
type Drawn = (Index, Index, u32);
type Make = fn(&Past, &(String, u64), &Drawn) -> Kind;

fn writer((task, epoch): &(String, u64)) -> Option<KvWriter> {
    Some(KvWriter { task_id: task.clone(), epoch: *epoch, ..KvWriter::default() })
}

const KINDS: [(&str, Make); 8] = [
    ("gradients of shards", |past, (task, epoch), (_, place, number)| {
        let (artifact, text) = &past.begun[place.index(past.begun.len())];
        gradient(JOB, 0, number % 2, task, *epoch, *artifact, text)
    }),
    ("refusals of shards", |_, (task, epoch), (_, _, number)| {
        let Kind::reject_gradient(mut refused) = reject(JOB, 0, number % 2, 0, *epoch, "g") else {
            unreachable!()
        };
        refused.task_id = task.clone();
        Kind::reject_gradient(refused)
    }),
    ("leases of shards", |_, (task, epoch), (_, _, number)| {
        assign_shards(JOB, 0, vec![lease(number % 2, task, *epoch, number % 3 == 0)])
    }),
    ("starts", |_, (task, epoch), _| start(task, *epoch)),
    ("results", |_, (task, epoch), (_, _, number)| {
        let status = if number % 2 == 0 { TaskStatus::COMPLETED } else { TaskStatus::FAILED };
        report(task, *epoch, status, |result| {
            result.result_data = format!("{number}");
            result.exit_code = (number % 256) as i32;
            result.infrastructure = number % 5 == 0;
        })
    }),
    ("ends of leases", |_, (task, epoch), _| expire(task, *epoch)),
    ("keys that are set", |_, older, (_, _, number)| {
        let key = format!("older/{}", number % 3);
        let value = number.to_le_bytes().to_vec();
        KvWrite {
            expected: (number % 2 == 1).then_some(0),
            writer: writer(older),
            ..KvWrite::put(key, value)
        }
        .into_kind()
    }),
    ("keys that are deleted", |_, older, _| {
        KvWrite { writer: writer(older), ..KvWrite::delete("kept") }.into_kind()
    }),
];

#[test]
fn commands_of_ended_attempts_change_nothing() {
    let past = std::cell::RefCell::new(Past::new());
    let before = past.borrow().rows();
    for (name, make) in KINDS {
        let mut runner = TestRunner::new(Config {
            cases: CASES,
            failure_persistence: None,
            ..Config::default()
        });
        // Epochs of ended attempts, and epochs that never existed.
        let beside = select(vec![0, 0, 0, 1, -1_i64]);
        let outcome = runner.run(
            &((any::<Index>(), any::<Index>(), any::<u32>()), beside),
            |(drawn, beside)| {
                let mut past = past.borrow_mut();
                // Only trainers can send commands about the job.
                let speaks =
                    |(task, _): &&(String, u64)| task != "alone" || !name.contains("shard");
                let speakers: Vec<&(String, u64)> = past.older.iter().filter(speaks).collect();
                let (task, epoch) = speakers[drawn.0.index(speakers.len())].clone();
                let older = (task, epoch.saturating_add_signed(beside));
                prop_assume!(older.1 != past.world.row(&older.0).open_epoch);
                let command = make(&past, &older, &drawn);
                let reply = past.world.run(command.clone());
                prop_assert_eq!(
                    reply.outcome,
                    Outcome::STALE_LEASE,
                    "{} for {:?}",
                    reply.message,
                    command
                );
                prop_assert!(past.rows() == before, "{:?} changed a row", command);
                Ok(())
            },
        );
        outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}
