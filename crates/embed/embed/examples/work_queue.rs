//! A replicated work queue with leases. Nothing in it polls.
//!
//! A worker takes the oldest job for a limited time. If it doesn't finish the job in that time, a
//! timer puts the job back. `main` runs three replicas in one process, and stops the leader.

use std::error::Error;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::try_join_all;
use raftgrid_embed::{Config, Replica, State, StateMachine};
use serde::{Deserialize, Serialize};

const LEASE: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Push(String),
    /// Replies with the oldest job, if one waits.
    Take,
    /// Replies with the job if the lease was still valid.
    Finish(Job),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Job {
    number: u64,
    text: String,
    /// Counts the leases. A worker with an older one can't finish the job.
    attempt: u32,
}

#[derive(Serialize, Deserialize)]
enum Value {
    /// Under the key `pushed`.
    Count(u64),
    /// Under `ready/NUMBER` or `taken/NUMBER`.
    Job(Job),
}

struct Queue;

impl StateMachine for Queue {
    type Command = Command;
    type Reply = Option<Job>;
    type Value = Value;

    fn apply(state: &mut State<Value>, command: Command) -> Option<Job> {
        match command {
            Command::Push(text) => Some(push(state, text)),
            Command::Take => take(state),
            Command::Finish(job) => finish(state, job),
        }
    }

    /// A timer has the key of its job as its name.
    fn on_timer(state: &mut State<Value>, taken: &str) {
        if let Some(Value::Job(job)) = state.get(taken) {
            state.delete(taken);
            state.put(&key("ready", &job), &Value::Job(job));
        }
    }
}

/// With leading zeros, the keys sort like the numbers.
fn key(prefix: &str, job: &Job) -> String {
    format!("{prefix}/{:020}", job.number)
}

fn oldest(state: &State<Value>) -> Option<Job> {
    match state.range("ready/".."ready0", 1).pop()? {
        (_, Value::Job(job)) => Some(job),
        (_, Value::Count(_)) => None,
    }
}

fn push(state: &mut State<Value>, text: String) -> Job {
    let number = match state.get("pushed") {
        Some(Value::Count(count)) => count,
        _ => 0,
    };
    let job = Job { number, text, attempt: 0 };
    state.put("pushed", &Value::Count(number + 1));
    state.put(&key("ready", &job), &Value::Job(job.clone()));
    job
}

fn take(state: &mut State<Value>) -> Option<Job> {
    let mut job = oldest(state)?;
    job.attempt += 1;
    state.delete(&key("ready", &job));
    state.put(&key("taken", &job), &Value::Job(job.clone()));
    state.set_timer(&key("taken", &job), LEASE);
    Some(job)
}

fn finish(state: &mut State<Value>, job: Job) -> Option<Job> {
    let taken = key("taken", &job);
    if !matches!(state.get(&taken), Some(Value::Job(held)) if held == job) {
        return None;
    }
    state.delete(&taken);
    state.cancel_timer(&taken);
    Some(job)
}

/// Waits for a job. Another worker may be faster, and then it waits again.
async fn next_job(queue: &Replica<Queue>) -> Result<Job, raftgrid_embed::Error> {
    loop {
        queue.wait_for(oldest).await?;
        if let Some(job) = queue.propose(Command::Take).await? {
            return Ok(job);
        }
    }
}

async fn run(dir: &std::path::Path) -> Result<(), Box<dyn Error>> {
    let founders = [(1, "127.0.0.1:7001"), (2, "127.0.0.1:7002"), (3, "127.0.0.1:7003")];
    let config = |(id, address): (u64, &str)| {
        Config::new("queue", id, address, dir.join(id.to_string()), founders)
    };
    let mut replicas = try_join_all(founders.map(config).map(Replica::<Queue>::start)).await?;
    replicas[0].propose(Command::Push("resize cat.png".to_owned())).await?;
    let forgotten = next_job(&replicas[1]).await?;
    println!("a worker takes {forgotten:?}, and hangs");

    let leader = replicas[0].next_leader(0).await?;
    drop(replicas.remove(leader as usize - 1));
    println!("replica {leader} stops, and {} leads", replicas[0].next_leader(leader).await?);

    let job = next_job(&replicas[0]).await?;
    println!("after the lease, another worker takes {job:?}");
    println!(
        "the first one finishes: {:?}",
        replicas[1].propose(Command::Finish(forgotten)).await?
    );
    println!("the second one finishes: {:?}", replicas[0].propose(Command::Finish(job)).await?);
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    block_on(run(tempfile::tempdir()?.path()))
}
