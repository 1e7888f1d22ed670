//! `gridctl debug`: calls that developers need, and operators only for repairs.

use raftgrid_proto::v1::{BarrierRequest, SetTimeRequest, StatsRequest, VerifyLeaderRequest};
use raftgrid_rpc::methods as rpc;
use raftgrid_terminal::failure::Result;
use raftgrid_terminal::interrupt::exit_on_interrupt;
use serde_json::{Value, json};
use structopt::StructOpt;

use crate::context::Context;

#[derive(Debug, StructOpt)]
pub enum DebugCommand {
    /// Print the metrics and the clock of one replica
    Stats,
    /// Let the leader prove with a quorum that it leads
    VerifyLeader,
    /// Wait until all entries that are committed now are applied
    Barrier,
    /// Move the cluster time forward to the clock of the leader
    SetTime {
        /// Another time, in milliseconds since 1970 UTC [default: the clock of the leader]
        #[structopt(long, value_name = "MS")]
        unix_ms: Option<u64>,
    },
}

pub fn run(context: &Context, command: DebugCommand) -> Result<()> {
    exit_on_interrupt();
    let client = context.client()?;
    let output = context.output;
    let timeout = context.global.timeout();
    match command {
        DebugCommand::Stats => {
            let answer = client.call(&rpc::CLUSTER_STATS, &StatsRequest::new(), timeout)?;
            let stats = answer.get_stats();
            let rows = stats
                .iter()
                .map(|stat| vec![stat.get_name().to_owned(), stat.get_value().to_string()])
                .collect();
            let json =
                stats.iter().map(|stat| (stat.get_name().to_owned(), json!(stat.get_value())));
            output.show(&["name", "value"], rows, &Value::Object(json.collect()));
        }
        DebugCommand::VerifyLeader => {
            let answer =
                client.call(&rpc::CLUSTER_VERIFY_LEADER, &VerifyLeaderRequest::new(), timeout)?;
            let index = answer.get_read_index();
            output.done(
                format!("the leader has a quorum at index {index}"),
                &json!({"read_index": index}),
            );
        }
        DebugCommand::Barrier => {
            let index =
                client.call(&rpc::CLUSTER_BARRIER, &BarrierRequest::new(), timeout)?.get_index();
            output.done(format!("applied up to index {index}"), &json!({"index": index}));
        }
        DebugCommand::SetTime { unix_ms } => {
            let request = SetTimeRequest { unix_ms: unix_ms.unwrap_or(0), ..Default::default() };
            let answer = client.call(&rpc::CLUSTER_SET_TIME, &request, timeout)?;
            let before = answer.get_before_ms();
            let after = answer.get_after_ms();
            let moved = format!("the cluster time moved forward by {} ms", after - before);
            output.done(moved, &json!({"before_ms": before, "after_ms": after}));
        }
    }
    Ok(())
}
