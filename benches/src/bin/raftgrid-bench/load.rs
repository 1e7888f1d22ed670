//! Clients that call a server in a loop, over a few connections. Both sides get the same load from
//! the same code.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use protobuf::{CodedInputStream, Message};
use raftgrid_proto::etcd::{RangeRequest, RangeResponse, WatchRequest};
use raftgrid_proto::v1::{SessionAnswers, SessionBatch};
use raftgrid_rpc::methods::{ETCD_PUT, ETCD_RANGE, ETCD_TXN, ETCD_WATCH, SESSION, SUBMIT_TASK};
use raftgrid_terminal::failure::Failure;
use tokio::task::{LocalSet, spawn_local};

use crate::http2::{Connection, Stream};
use crate::limits::{CONNECTIONS_MAX, ROUND_TIMEOUT};
use crate::requests::{self, BATCH, Requests};

/// What each client does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Submit,
    /// Puts a new key.
    Put,
    /// Puts `BATCH` new keys in a transaction.
    Txn,
    /// Puts `BATCH` new keys with one message of a session.
    Stream,
    /// Puts the keys with the numbers below this one, once each, however long it takes.
    Fill(u64),
    /// Gets one of so many keys from `Fill`, linearizably.
    Get(u64),
    /// Watches a key, with a stream of its own. One further client writes the key.
    Watch,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) work: Work,
    pub(crate) clients: usize,
    /// Size of a value.
    pub(crate) bytes: usize,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measured {
    /// Keys that were written or read, tasks, or delivered events.
    pub(crate) operations: u64,
    pub(crate) took: Duration,
    /// The duration of each call, in ascending order.
    latencies: Vec<Duration>,
}

impl Measured {
    /// For calls with one operation each.
    pub(crate) fn of_calls(mut latencies: Vec<Duration>, took: Duration) -> Self {
        latencies.sort_unstable();
        Self { operations: latencies.len() as u64, took, latencies }
    }

    /// Operations per second.
    pub(crate) fn rate(&self) -> f64 {
        self.operations as f64 / self.took.as_secs_f64()
    }

    /// The percentile `share` (0 to 1) of the latencies, in milliseconds.
    pub(crate) fn latency_ms(&self, share: f64) -> f64 {
        let at = (self.latencies.len().saturating_sub(1)) as f64 * share;
        self.latencies.get(at as usize).map_or(0.0, |latency| latency.as_secs_f64() * 1_000.0)
    }
}

impl Load {
    /// Runs the clients for `time`. The connections are spread over the addresses. Fails if a call
    /// fails.
    pub(crate) fn run(self, addresses: &[String], time: Duration) -> Result<Measured, Failure> {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            LocalSet::new().block_on(&runtime, async {
                tokio::time::timeout(time + ROUND_TIMEOUT, self.measure(addresses, time)).await?
            })
        };
        run().map_err(|error: anyhow::Error| {
            Failure::new(format!("{:?}: {error:#}", self.work), "the logs of the servers")
        })
    }

    async fn measure(self, addresses: &[String], time: Duration) -> Result<Measured> {
        let mut connections = Vec::new();
        for address in addresses.iter().cycle().take(self.clients.min(CONNECTIONS_MAX)) {
            connections.push(Connection::open(address).await?);
        }
        let connections: Vec<Connection> =
            connections.into_iter().cycle().take(self.clients).collect();
        let mut measured = match self.work {
            Work::Watch => self.watch(&connections, time).await?,
            _ => self.call(connections, time).await?,
        };
        measured.latencies.sort_unstable();
        Ok(measured)
    }

    async fn call(self, connections: Vec<Connection>, time: Duration) -> Result<Measured> {
        let begin = Instant::now();
        let started = Rc::new(Cell::new(0));
        let start =
            |connection| spawn_local(self.client(connection, begin + time, started.clone()));
        let mut latencies = Vec::new();
        for client in connections.into_iter().map(start).collect::<Vec<_>>() {
            latencies.extend(client.await??);
        }
        Ok(Measured { operations: started.get(), took: begin.elapsed(), latencies })
    }

    /// Returns the latency of each call. `started` counts the operations of all clients.
    async fn client(
        self,
        connection: Connection,
        end: Instant,
        started: Rc<Cell<u64>>,
    ) -> Result<Vec<Duration>> {
        let mut requests = Requests::new(self.bytes);
        let mut latencies = Vec::new();
        let mut session = None::<Stream>;
        loop {
            let asked = Instant::now();
            let first = started.get();
            let count = match self.work {
                Work::Fill(keys) => BATCH.min(keys - first),
                _ if asked >= end => 0,
                Work::Txn | Work::Stream => BATCH,
                _ => 1,
            };
            if count == 0 {
                return Ok(latencies);
            }
            started.set(first + count);
            match self.work {
                Work::Submit => {
                    drop(connection.call(SUBMIT_TASK.method.name, &requests.submit()).await?)
                }
                Work::Put | Work::Watch => {
                    drop(connection.call(ETCD_PUT.method.name, &requests.put_new()).await?)
                }
                Work::Txn => {
                    drop(connection.call(ETCD_TXN.method.name, &requests.txn_new()).await?)
                }
                Work::Fill(_) => {
                    drop(connection.call(ETCD_TXN.method.name, &requests.txn(first, count)).await?)
                }
                Work::Get(keys) => {
                    let key = requests::key(requests.number() % keys).into_bytes();
                    let request = RangeRequest { key, ..RangeRequest::default() };
                    let response = connection.call(ETCD_RANGE.method.name, &request).await?;
                    ensure!(
                        RangeResponse::parse_from_bytes(&response)?.count == 1,
                        "a key is missing"
                    );
                }
                Work::Stream => put_batch(&connection, &mut session, &requests.batch()).await?,
            }
            latencies.push(asked.elapsed());
        }
    }

    /// The time ends when each watcher has all events. The latencies are those of the writer.
    async fn watch(self, connections: &[Connection], time: Duration) -> Result<Measured> {
        let mut requests = Requests::new(self.bytes);
        let number = requests.number();
        let puts = Rc::new(Cell::new(u64::MAX));
        let mut watchers = Vec::new();
        let mut create = WatchRequest::new();
        create.mut_create_request().key = requests::key(number).into_bytes();
        for connection in connections {
            let mut stream = connection.stream(ETCD_WATCH.method.name, &create).await?;
            let puts = puts.clone();
            stream.receive().await?;
            watchers.push(spawn_local(async move {
                let mut events = 0;
                while events < puts.get() {
                    events += count_events(&stream.receive().await?)?;
                }
                anyhow::Ok(events)
            }));
        }
        let begin = Instant::now();
        let mut measured = Measured::default();
        while puts.get() == u64::MAX {
            let asked = Instant::now();
            if asked >= begin + time {
                puts.set(measured.latencies.len() as u64 + 1);
            }
            connections[0].call(ETCD_PUT.method.name, &requests.put(number)).await?;
            measured.latencies.push(asked.elapsed());
        }
        for watcher in watchers {
            ensure!(
                watcher.await?? == puts.get(),
                "a watcher got more events than there were puts"
            );
            measured.operations += puts.get();
        }
        Ok(Measured { took: begin.elapsed(), ..measured })
    }
}

/// Sends a batch of puts, and waits for its answers. The first batch opens the session.
async fn put_batch(
    connection: &Connection,
    session: &mut Option<Stream>,
    batch: &SessionBatch,
) -> Result<()> {
    match session {
        Some(session) => session.send(batch)?,
        None => *session = Some(connection.stream(SESSION.method.name, batch).await?),
    }
    let response = session.as_mut().context("the session is not open")?.receive().await?;
    let answers = SessionAnswers::parse_from_bytes(&response)?.answers;
    ensure!(answers.iter().all(|answer| answer.has_put()), "a put failed: {answers:?}");
    Ok(())
}

/// Counts the events in an encoded `WatchResponse`, without decoding them.
fn count_events(response: &[u8]) -> Result<u64> {
    const EVENTS: u32 = 11;
    let mut input = CodedInputStream::from_bytes(response);
    let mut events = 0;
    while !input.eof()? {
        let (field, wire_type) = input.read_tag_unpack()?;
        input.skip_field(wire_type)?;
        events += u64::from(field == EVENTS);
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_latencies_are_those_of_the_sorted_list() {
        let latencies = [1, 2, 3, 40].map(Duration::from_millis).to_vec();
        let seen = Measured { operations: 4, took: Duration::from_secs(2), latencies };
        assert_eq!((seen.rate(), seen.latency_ms(0.5), seen.latency_ms(1.0)), (2.0, 2.0, 40.0));
        assert_eq!(Measured::default().latency_ms(0.5), 0.0);
    }
}
