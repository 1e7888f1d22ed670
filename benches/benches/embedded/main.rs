//! Benchmarks a map that `raftgrid-embed` replicates with its defaults: three replicas in one
//! process, gRPC on the loopback interface, and an fsync before each acknowledgement.
//!
//! `cargo bench -p raftgrid-benches --bench embedded`

mod load;

use futures::executor::block_on;
use futures::future::try_join_all;
use raftgrid_embed::{Config, Replica, State, StateMachine};

use crate::load::Put;

struct Map;

impl StateMachine for Map {
    type Command = Put;
    type Reply = ();
    type Value = String;

    fn apply(state: &mut State<String>, put: Put) {
        state.put(&put.key, &put.value);
    }
}

async fn run() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let founders: Vec<(u64, String)> = (1..).zip(load::addresses()).collect();
    let configs = founders.iter().map(|(id, address)| {
        Config::new("map", *id, address, dir.path().join(id.to_string()), founders.clone())
    });
    let replicas = try_join_all(configs.map(Replica::<Map>::start)).await?;
    let leader_id = replicas[0].next_leader(0).await?;
    let leader = &replicas[leader_id as usize - 1];
    load::measure(async |put| leader.propose(put).await.expect("a calm cluster accepts it")).await;
    Ok(())
}

fn main() -> anyhow::Result<()> {
    block_on(run())
}
