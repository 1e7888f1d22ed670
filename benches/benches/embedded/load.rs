//! The load on a replicated map. `benches/openraft` includes this file, so both get the same.

use std::time::{Duration, Instant};

use futures::future::join_all;
use serde::{Deserialize, Serialize};

const CALLERS: [usize; 3] = [1, 64, 1_024];
const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 256;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Put {
    pub(crate) key: String,
    pub(crate) value: String,
}

/// Returns three free addresses on the loopback interface.
pub(crate) fn addresses() -> [String; 3] {
    let sockets = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    sockets.map(|socket| socket.local_addr().expect("it is bound").to_string())
}

/// Prints a row for each number of callers. `put` returns when the put is applied.
pub(crate) async fn measure(put: impl AsyncFn(Put)) {
    // `cargo bench -- --test` only checks that the benchmark runs.
    let is_test = std::env::args().any(|word| word == "--test");
    let time = Duration::from_millis(if is_test { 20 } else { 2_000 });
    put_until(&put, 0, Instant::now() + time / 10).await;
    println!("| callers | puts per second | median latency, µs |\n|---|---|---|");
    for callers in CALLERS {
        let start = Instant::now();
        let running = (0..callers).map(|caller| put_until(&put, caller, start + time));
        let mut latencies = join_all(running).await.concat();
        let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
        latencies.sort();
        let median = latencies[latencies.len() / 2].as_micros();
        println!("| {callers} | {rate:.0} | {median} |");
    }
}

/// Makes one put after the other, at least one. Returns their latencies.
async fn put_until(put: &impl AsyncFn(Put), caller: usize, end: Instant) -> Vec<Duration> {
    let mut latencies = Vec::new();
    while latencies.is_empty() || Instant::now() < end {
        let number = (caller * 97 + latencies.len()) % KEYS;
        let key = format!("key/{number:05}");
        let start = Instant::now();
        put(Put { key, value: "x".repeat(VALUE_BYTES) }).await;
        latencies.push(start.elapsed());
    }
    latencies
}
