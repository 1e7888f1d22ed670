//! `raftgrid-bench failover`: the time from a SIGKILL of the leader to the next acknowledged write,
//! compared with etcd. Both sides have the same election timeout: first 200 ms, then 1 s.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raftgrid_local_cluster::limits::{PROBE_PAUSE, READY_TIMEOUT};
use raftgrid_rpc::grpcio::Environment;
use raftgrid_rpc::methods::ETCD_PUT;
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::{Value, json};

use crate::cli::FailoverArgs;
use crate::limits::{CALL_TIMEOUT, SETTLE_PAUSE, WRITE_ATTEMPT_TIMEOUT};
use crate::probe::Probe;
use crate::requests::Requests;
use crate::setup::Context;
use crate::side::{Side, Timing, etcd_program, sides};

pub(crate) fn run(context: &Context, args: &FailoverArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let etcd = etcd_program(&args.etcd)?;
    let mut rows = Vec::new();
    let mut json = Vec::new();
    for timing in [Timing::LOCAL, Timing::DEFAULT] {
        let folder = context.folder()?;
        let timeout_ms = timing.election_timeout_ms;
        for side in &mut sides(folder.path(), etcd.as_deref(), timing, false, &interrupt)? {
            let times = measure(side, args.kills, &interrupt)?;
            let at = |share: f64| {
                times.get(((times.len().max(1) - 1) as f64 * share).round() as usize).copied()
            };
            let [p50, p99, max] = [0.5, 0.99, 1.0].map(|share| at(share).unwrap_or(f64::NAN));
            let shown = [p50, p99, max].map(|ms| format!("{ms:.0}"));
            let settings = [side.version.clone(), timeout_ms.to_string(), times.len().to_string()];
            rows.push([settings, shown].concat());
            json.push(json!({
                "side": side.version,
                "election_timeout_ms": timeout_ms,
                "kills": times.len(),
                "p50_ms": p50,
                "p99_ms": p99,
                "max_ms": max,
            }));
        }
    }
    let headers =
        ["side", "election timeout ms", "kills of the leader", "p50 ms", "p99 ms", "max ms"];
    context.output.show(&headers, rows, &Value::Array(json));
    Ok(())
}

/// Kills the leader `kills` times. Returns the milliseconds of each failover, ascending.
fn measure(side: &mut Side, kills: u64, interrupt: &Interrupt) -> Result<Vec<f64>> {
    let env = raftgrid_rpc::environment("bench-failover");
    let mut times = Vec::new();
    for _ in 0..kills {
        interrupt.check()?;
        let leader = side.settled(&env)?;
        // Connected before the kill, so that the time of a handshake is not part of the result.
        let survivors: Vec<Probe> =
            side.others(leader).iter().map(|address| Probe::new(&env, address)).collect();
        for survivor in &survivors {
            survivor.call(&ETCD_PUT, &Requests::new(256).put_new(), CALL_TIMEOUT)?;
        }
        let killed = Instant::now();
        side.kill(leader);
        times.push(first_write(&survivors, killed)?);
        side.restart(leader)?;
        caught_up(side, &env)?;
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

/// Writes at each survivor until one acknowledges. Returns the milliseconds since the kill.
fn first_write(survivors: &[Probe], killed: Instant) -> Result<f64> {
    let (sender, times) = std::sync::mpsc::channel();
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        for survivor in survivors {
            let sender = sender.clone();
            let over = &over;
            scope.spawn(move || {
                while !over.load(Ordering::SeqCst) && killed.elapsed() < READY_TIMEOUT {
                    if survivor
                        .call(&ETCD_PUT, &Requests::new(256).put_new(), WRITE_ATTEMPT_TIMEOUT)
                        .is_ok()
                    {
                        over.store(true, Ordering::SeqCst);
                        // The receiver outlives this scope, so this can't fail.
                        let _ = sender.send(killed.elapsed());
                    }
                    thread::sleep(Duration::from_millis(1));
                }
            });
        }
    });
    match times.try_iter().min() {
        Some(time) => Ok(time.as_secs_f64() * 1_000.0),
        None => Err(Failure::new(
            "no server took a write after the leader was killed",
            "the logs of the servers",
        )),
    }
}

/// Waits until the restarted server follows a leader again, and a little longer, so that the next
/// kill happens with three healthy servers.
fn caught_up(side: &Side, env: &Arc<Environment>) -> Result<()> {
    thread::sleep(PROBE_PAUSE * 10);
    side.settled(env)?;
    thread::sleep(SETTLE_PAUSE);
    Ok(())
}
