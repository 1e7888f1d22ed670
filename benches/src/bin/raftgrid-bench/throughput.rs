//! `raftgrid-bench task`, `keys`, `clients` and `many-keys`: the throughput of two clusters, in
//! alternating rounds.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::{Value, json};

use crate::cli::{ClientsArgs, KeysArgs, ManyKeysArgs, Rounds, TaskArgs};
use crate::key_clients::{self, KeyLoad, Operation};
use crate::limits::{FILL_TIMEOUT, IDLE_CPU_SHARE, IDLE_PROBE, ROUND_TIMEOUT};
use crate::load::{Load, Measured, Work};
use crate::setup::{Context, numbers};
use crate::side::{Side, Timing, etcd_program, sides};
use crate::spread::Spread;

/// Clients at the same time.
const CLIENTS_MAX: usize = 4_096;
/// Keys of a small store.
const FEW_KEYS: u64 = 10_000;
/// Clients that send batches.
const BATCH_CLIENTS: usize = 16;

/// What the first and the second side do, each with its number of clients.
struct Job {
    name: &'static str,
    loads: [(Caller, usize); 2],
}

#[derive(Clone)]
enum Caller {
    /// The benchmark's own client, which takes little time.
    Minimal(Work),
    /// etcd's client, in this program.
    Go(PathBuf, Operation),
    Rust(Operation),
}

impl Caller {
    fn run(
        &self,
        clients: usize,
        bytes: usize,
        addresses: &[String],
        time: Duration,
    ) -> Result<Measured> {
        let load = |operation: &Operation| KeyLoad { operation: *operation, clients, bytes };
        let measured = match self {
            Self::Minimal(work) => {
                return Load { work: *work, clients, bytes }.run(addresses, time);
            }
            Self::Go(program, operation) => {
                key_clients::go(program, load(operation), &addresses[0], time)
            }
            Self::Rust(operation) => key_clients::rust(load(operation), &addresses[0], time),
        };
        measured.map_err(|error| Failure::new(format!("{error:#}"), "the logs of the servers"))
    }
}

impl Job {
    fn both(name: &'static str, work: Work, clients: usize) -> Self {
        Self::each(name, [(work, clients); 2])
    }

    fn each(name: &'static str, loads: [(Work, usize); 2]) -> Self {
        Self { name, loads: loads.map(|(work, clients)| (Caller::Minimal(work), clients)) }
    }
}

/// A round of one side.
struct Round {
    measured: Measured,
    cpu_seconds: f64,
    fsyncs: u64,
}

/// The rounds of a job, for each side.
type Results = Vec<Vec<Round>>;

pub(crate) fn task(context: &Context, args: &TaskArgs) -> Result<()> {
    let clients = numbers(&args.clients, CLIENTS_MAX, "--clients 1,64,256")?;
    let job = |clients| Job::each("submit", [(Work::Submit, clients), (Work::Put, clients)]);
    beside_etcd(context, args, &clients.into_iter().map(job).collect::<Vec<_>>())
}

pub(crate) fn keys(context: &Context, args: &KeysArgs) -> Result<()> {
    let clients = numbers(&args.common.clients, CLIENTS_MAX, "--clients 1,64,256")?;
    let most = clients.iter().copied().max().unwrap_or(1);
    let mut jobs: Vec<Job> =
        clients.into_iter().map(|clients| Job::both("put", Work::Put, clients)).collect();
    jobs.extend([
        Job::both("get", Work::Get(FEW_KEYS), most),
        Job::both("watch", Work::Watch, 1_000),
        Job::both("txn", Work::Txn, BATCH_CLIENTS),
        // etcd has no sessions. It gets the same batches as transactions.
        Job::each("stream", [(Work::Stream, BATCH_CLIENTS), (Work::Txn, BATCH_CLIENTS)]),
    ]);
    jobs.retain(|job| args.only.is_empty() || args.only.iter().any(|only| only == job.name));
    beside_etcd(context, &args.common, &jobs)
}

pub(crate) fn clients(context: &Context, args: &ClientsArgs) -> Result<()> {
    let clients = numbers(&args.common.clients, CLIENTS_MAX, "--clients 1,64,256")?;
    let most = clients.iter().copied().max().unwrap_or(1);
    let mut jobs = Vec::new();
    for (operation, names) in
        [(Operation::Put, ["put", "put, our client"]), (Operation::Get, ["get", "get, our client"])]
    {
        let go = |clients| (Caller::Go(args.go.clone(), operation), clients);
        jobs.extend(
            clients
                .iter()
                .map(|clients| Job { name: names[0], loads: [go(*clients), go(*clients)] }),
        );
        jobs.push(Job { name: names[1], loads: [(Caller::Rust(operation), most), go(most)] });
    }
    beside_etcd(context, &args.common, &jobs)
}

pub(crate) fn many_keys(context: &Context, args: &ManyKeysArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let folder = context.folder()?;
    let sizes = [args.keys.get(), FEW_KEYS];
    let mut sides = Vec::new();
    for (keys, name) in sizes.into_iter().zip(["large", "small"]) {
        let mut side =
            Side::raftgrid(&folder.path().join(name), Timing::DEFAULT, false, &interrupt)?;
        side.version = format!("{keys} keys");
        let filled = fill(&side, keys, &args.rounds)?;
        context
            .output
            .note(format_args!("{keys} keys were written in {:.0} s", filled.took.as_secs_f64()));
        sides.push(side);
    }
    let jobs = [
        Job::each("get", sizes.map(|keys| (Work::Get(keys), 256))),
        Job::both("put", Work::Put, 256),
    ];
    let results: Result<Vec<Results>> =
        jobs.iter().map(|job| alternate(&sides, job, &args.rounds, &interrupt)).collect();
    note_memory(context, &sides, "all jobs");
    show(context, &names(&sides), &jobs, &results?, &[]);
    Ok(())
}

fn beside_etcd(context: &Context, args: &TaskArgs, jobs: &[Job]) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let folder = context.folder()?;
    let etcd = etcd_program(&args.etcd)?;
    let run = |traced: bool, rounds: &Rounds| -> Result<(Vec<String>, Vec<Results>)> {
        let sides = sides(folder.path(), etcd.as_deref(), Timing::DEFAULT, traced, &interrupt)?;
        let mut results = Vec::new();
        sides.iter().try_for_each(|side| fill(side, FEW_KEYS, rounds).map(drop))?;
        for job in jobs {
            results.push(alternate(&sides, job, rounds, &interrupt)?);
            if !traced {
                note_memory(context, &sides, job.name);
            }
        }
        Ok((names(&sides), results))
    };
    let (names, results) = run(false, &args.rounds)?;
    let traced =
        if args.fsyncs { run(true, &Rounds { rounds: 1, ..args.rounds })?.1 } else { Vec::new() };
    show(context, &names, jobs, &results, &traced);
    Ok(())
}

fn fill(side: &Side, keys: u64, rounds: &Rounds) -> Result<Measured> {
    let load = Load { work: Work::Fill(keys), clients: BATCH_CLIENTS, bytes: rounds.bytes };
    load.run(std::slice::from_ref(&side.leader), FILL_TIMEOUT)
}

fn names(sides: &[Side]) -> Vec<String> {
    sides.iter().map(|side| side.version.clone()).collect()
}

fn note_memory(context: &Context, sides: &[Side], after: &str) {
    let each: Vec<String> = sides
        .iter()
        .map(|side| format!("{} MiB ({})", side.memory_bytes() >> 20, side.version))
        .collect();
    context.output.note(format_args!("memory after {after}: {}", each.join(", ")));
}

/// Runs A B A B …. Each side begins with a short round that doesn't count.
fn alternate(sides: &[Side], job: &Job, args: &Rounds, interrupt: &Interrupt) -> Result<Results> {
    let env = raftgrid_rpc::environment("bench");
    let mut results: Results = sides.iter().map(|_| Vec::new()).collect();
    for at in 0..=args.rounds {
        for ((side, (caller, clients)), rounds) in sides.iter().zip(&job.loads).zip(&mut results) {
            interrupt.check()?;
            let mut addresses = side.addresses();
            addresses.rotate_left(side.settled(&env)?);
            if !args.all_replicas {
                addresses.truncate(1);
            }
            let time = if at == 0 { Duration::from_millis(300) } else { args.time };
            let cpu = side.cpu_seconds();
            let fsyncs = side.fsyncs();
            let measured = caller.run(*clients, args.bytes, &addresses, time)?;
            wait_until_idle(side);
            if at > 0 {
                rounds.push(Round {
                    measured,
                    cpu_seconds: side.cpu_seconds() - cpu,
                    fsyncs: side.fsyncs() - fsyncs,
                });
            }
        }
    }
    Ok(results)
}

/// Work in the background must count for its own side, and must not slow down the other one.
fn wait_until_idle(side: &Side) {
    let begin = Instant::now();
    while begin.elapsed() < ROUND_TIMEOUT {
        let before = side.cpu_seconds();
        std::thread::sleep(IDLE_PROBE);
        if side.cpu_seconds() - before < IDLE_PROBE.as_secs_f64() * IDLE_CPU_SHARE {
            return;
        }
    }
}

/// `traced` has the rounds below strace, or is empty.
fn show(
    context: &Context,
    sides: &[String],
    jobs: &[Job],
    results: &[Results],
    traced: &[Results],
) {
    context
        .output
        .note("median (p10–p90) of the rounds; processor time and fsyncs of all three servers");
    let per_1000 =
        |figure: f64, round: &Round| figure * 1_000.0 / round.measured.operations.max(1) as f64;
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for (number, (job, results)) in jobs.iter().zip(results).enumerate() {
        for (at, (side, rounds)) in sides.iter().zip(results).enumerate() {
            let rate = Spread::from_figures(rounds.iter().map(|round| round.measured.rate()));
            let [p50, p99] = [0.5, 0.99].map(|share| {
                Spread::from_figures(rounds.iter().map(|it| it.measured.latency_ms(share)))
            });
            let cpu =
                Spread::from_figures(rounds.iter().map(|round| per_1000(round.cpu_seconds, round)));
            // The ratio of each round: what slows both sides down cancels out.
            let ratio = results.get(at + 1).map(|others| {
                Spread::from_figures(
                    rounds
                        .iter()
                        .zip(others)
                        .map(|(one, other)| one.measured.rate() / other.measured.rate()),
                )
            });
            let fsyncs = traced
                .get(number)
                .map(|traced| per_1000(traced[at][0].fsyncs as f64, &traced[at][0]));
            let clients = job.loads[at].1;
            rows.push(vec![
                job.name.to_owned(),
                side.clone(),
                clients.to_string(),
                rate.whole(),
                ratio.map(|ratio| ratio.digits(2)).unwrap_or_default(),
                p50.digits(2),
                p99.digits(2),
                cpu.digits(3),
                fsyncs.map(|count| format!("{count:.0}")).unwrap_or_default(),
            ]);
            json.push(json!({
                "job": job.name, "side": side, "clients": clients, "per_second": rate.json(),
                "ratio": ratio.map(|it| it.json()), "p50_ms": p50.json(), "p99_ms": p99.json(),
                "cpu_seconds_per_1000": cpu.json(), "fsyncs_per_1000": fsyncs,
            }));
        }
    }
    let headers = [
        "job",
        "side",
        "clients",
        "per second",
        "ratio",
        "p50 ms",
        "p99 ms",
        "cpu s per 1,000",
        "fsyncs per 1,000",
    ];
    context.output.show(&headers, rows, &Value::Array(json));
}
