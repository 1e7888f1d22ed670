//! Benchmarks proposals through three replicas in one process: real drivers, RocksDB logs and
//! fsyncs, but channels instead of gRPC. Measures commands per second with a full pipeline, the
//! latency of a single client, and the number of fsyncs. It does not use criterion.
//!
//! `cargo bench -p raftgrid-benches --bench propose [-- --seconds N --rounds N]`

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender, bounded};
use raftgrid_benches::figures::{Spread, cpu_seconds, number, random_bytes};
use raftgrid_benches::group::Group;
use raftgrid_benches::raw_fsync;
use raftgrid_raft_driver::RaftHandle;

const COMMAND_BYTES: usize = 256;
/// Number of commands that one client keeps in flight.
const IN_FLIGHT: [usize; 4] = [64, 256, 4_096, 32_768];

/// Keeps `in_flight` commands in flight for `time`. Returns the number of commands decided and the
/// time taken.
fn full_pipeline(
    leader: &RaftHandle,
    commands: &[Bytes],
    in_flight: usize,
    time: Duration,
) -> (u64, Duration) {
    let (tokens, finished): (Sender<bool>, Receiver<bool>) = bounded(in_flight);
    (0..in_flight).for_each(|_| tokens.send(true).expect("the channel has room for every token"));
    let start = Instant::now();
    let mut proposed = 0_u64;
    while start.elapsed() < time {
        // Read the clock once for each batch of tokens, not for each command.
        let first = finished.recv().expect("every proposal is answered");
        for decided in std::iter::once(first).chain(finished.try_iter().take(in_flight)) {
            assert!(decided, "a proposal failed");
            let tokens = tokens.clone();
            let command = commands[proposed as usize % commands.len()].clone();
            proposed += 1;
            leader.propose(
                command,
                Box::new(move |outcome| {
                    // The receiver may be gone after the measurement.
                    let _ = tokens.send(outcome.is_ok());
                }),
            );
        }
    }
    for _ in 0..in_flight {
        assert!(finished.recv().expect("every proposal is answered"), "a proposal failed");
    }
    (proposed, start.elapsed())
}

/// Proposes one command at a time. Returns the latencies in microseconds.
fn one_client(leader: &RaftHandle, commands: &[Bytes], count: usize) -> Vec<f64> {
    let mut latencies = Vec::with_capacity(count);
    let (sender, outcome) = bounded(1);
    for at in 0..count {
        let sender = sender.clone();
        let start = Instant::now();
        leader.propose(
            commands[at % commands.len()].clone(),
            Box::new(move |outcome| {
                sender.send(outcome.is_ok()).expect("the receiver waits for the result")
            }),
        );
        assert!(outcome.recv().expect("every proposal is answered"), "a proposal failed");
        latencies.push(start.elapsed().as_secs_f64() * 1e6);
    }
    latencies
}

fn throughput(group: &Group, commands: &[Bytes], rounds: usize, time: Duration) {
    println!(
        "commands of {COMMAND_BYTES} B through three replicas, one client, {rounds} rounds of \
         {time:?}; median (p10–p90)"
    );
    println!(
        "| in flight | commands/s | CPU s per 1,000 | fsyncs per 1,000, all replicas |\n\
         |---|---|---|---|"
    );
    for in_flight in IN_FLIGHT {
        let mut rates = Vec::new();
        let mut cpus = Vec::new();
        let mut syncs = Vec::new();
        for _ in 0..rounds {
            let cpu = cpu_seconds(std::process::id());
            let synced = group.syncs();
            let (decided, took) = full_pipeline(&group.leader(), commands, in_flight, time);
            let per_thousand = 1_000.0 / decided as f64;
            rates.push(decided as f64 / took.as_secs_f64());
            cpus.push((cpu_seconds(std::process::id()) - cpu) * per_thousand);
            syncs.push((group.syncs() - synced) as f64 * per_thousand);
        }
        let [rates, cpus, syncs] = [rates, cpus, syncs].map(Spread::from_samples);
        println!("| {} | {rates:.0} | {cpus:.4} | {syncs:.2} |", number(in_flight as f64));
    }
}

/// Alternates proposals of one client with plain appends and fdatasyncs of the same size on the
/// same disk.
fn latency(group: &Group, commands: &[Bytes], dir: &Path, rounds: usize, count: usize) {
    let mut client = Vec::new();
    let mut disk = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let raw = Spread::from_samples(raw_fsync(dir, COMMAND_BYTES, count)).median;
        let proposed = Spread::from_samples(one_client(&group.leader(), commands, count)).median;
        client.push(proposed);
        disk.push(raw);
        ratios.push(proposed / (2.0 * raw));
    }
    let [client, disk, ratios] = [client, disk, ratios].map(Spread::from_samples);
    println!(
        "\none client, {rounds} rounds of {count}: p50 {client:.0} µs; one append of \
         {COMMAND_BYTES} B and its fdatasync: p50 {disk:.0} µs; client ÷ two fsyncs: {ratios:.2}"
    );
}

fn option(name: &str, default: usize) -> usize {
    let words: Vec<String> = std::env::args().collect();
    let at = words.iter().position(|word| word == name);
    at.and_then(|at| words.get(at + 1))
        .map_or(default, |value| value.parse().expect("options are numbers"))
}

fn main() {
    // `cargo bench -- --test` only checks that the benchmark runs.
    let test = std::env::args().any(|word| word == "--test");
    let rounds = if test { 1 } else { option("--rounds", 7) };
    let time = if test {
        Duration::from_millis(50)
    } else {
        Duration::from_secs(option("--seconds", 2) as u64)
    };
    let count = if test { 20 } else { 1_000 };
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let group = Group::start(dir.path());
    let commands: Vec<Bytes> = (0..1_024).map(|at| random_bytes(COMMAND_BYTES, at)).collect();
    latency(&group, &commands, dir.path(), rounds, count);
    throughput(&group, &commands, rounds, time);
}
