//! Loads of the clients that users have: etcd's own for Go, and ours for Rust. Both overwrite or
//! get the same few keys, each caller in a loop.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use raftgrid_client::{Client, ClientConfig};

use crate::load::Measured;
use crate::requests::Requests;

const KEYS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    /// Linearizable. The keys exist, if a load of `go` has run before.
    Get,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyLoad {
    pub(crate) operation: Operation,
    pub(crate) clients: usize,
    /// Size of a value.
    pub(crate) bytes: usize,
}

/// Runs the program in `benches/go/load`.
pub(crate) fn go(program: &Path, load: KeyLoad, address: &str, time: Duration) -> Result<Measured> {
    let flags = format!(
        "-address={address} -put={} -clients={} -keys={KEYS} -bytes={} -time={}ms",
        load.operation == Operation::Put,
        load.clients,
        load.bytes,
        time.as_millis()
    );
    let output = Command::new(program)
        .args(flags.split(' '))
        .output()
        .context("failed to start the Go client")?;
    ensure!(
        output.status.success(),
        "the Go client failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout)?;
    let mut times = text.lines().map(|line| line.parse().map(Duration::from_nanos));
    let took = times.next().context("the Go client printed nothing")??;
    Ok(Measured::of_calls(times.collect::<Result<_, _>>()?, took))
}

/// Runs a thread for each caller. All share one client.
pub(crate) fn rust(load: KeyLoad, address: &str, time: Duration) -> Result<Measured> {
    let client = Client::new(ClientConfig::new([address]))?;
    let begin = Instant::now();
    let caller = || {
        let mut requests = Requests::new(load.bytes);
        let mut latencies = Vec::new();
        while begin.elapsed() < time {
            let asked = Instant::now();
            let key = format!("key-{:08}", requests.number() % KEYS);
            match load.operation {
                Operation::Put => drop(client.kv_put(&key, &requests.value(), "")?),
                Operation::Get => ensure!(client.kv_get(&key)?.is_some(), "{key} is missing"),
            }
            latencies.push(asked.elapsed());
        }
        Ok(latencies)
    };
    thread::scope(|scope| {
        let mut latencies = Vec::new();
        for caller in (0..load.clients).map(|_| scope.spawn(caller)).collect::<Vec<_>>() {
            latencies.extend(caller.join().ok().context("a caller panicked")??);
        }
        Ok(Measured::of_calls(latencies, begin.elapsed()))
    })
}
