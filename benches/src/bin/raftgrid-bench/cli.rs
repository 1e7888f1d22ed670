//! The command line of `raftgrid-bench`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use raftgrid_config::{InvalidValue, duration, size};
use structopt::StructOpt;
use structopt::clap::AppSettings;

/// Compare raftgrid with etcd on this machine
#[derive(Debug, StructOpt)]
#[structopt(
    name = "raftgrid-bench",
    setting = AppSettings::SubcommandRequired,
    global_setting = AppSettings::UnifiedHelpMessage,
    global_setting = AppSettings::VersionlessSubcommands
)]
pub(crate) struct Cli {
    /// Form of the results [default: table]
    #[structopt(
        short = "o",
        long,
        global = true,
        possible_values = &["json", "table"],
        value_name = "FORM"
    )]
    pub(crate) output: Option<String>,
    /// Directory for the data of all servers [default: that of temporary files]
    #[structopt(long, global = true, parse(from_os_str), value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    #[structopt(subcommand)]
    pub(crate) benchmark: Benchmark,
}

fn bytes(text: &str) -> Result<usize, InvalidValue> {
    // Sizes are below 2^53.
    size::parse(text).map(|bytes| bytes as usize)
}

#[derive(Debug, StructOpt)]
pub(crate) enum Benchmark {
    /// Submissions of tasks, compared with puts to etcd
    Task(TaskArgs),
    /// Puts, gets, watches and transactions of keys, compared with etcd
    Keys(KeysArgs),
    /// Puts and gets of etcd's Go client and of ours, compared with etcd
    Clients(ClientsArgs),
    /// Gets and puts in a large store, compared with a small one
    ManyKeys(ManyKeysArgs),
    /// Time from a SIGKILL of the leader to the next acknowledged write, compared with etcd
    Failover(FailoverArgs),
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct FailoverArgs {
    /// Kills of the leader on each side, for each election timeout
    #[structopt(long, default_value = "30", value_name = "N")]
    pub(crate) kills: u64,
    /// Server of etcd; none measures only raftgrid
    #[structopt(long, default_value = "etcd", value_name = "FILE")]
    pub(crate) etcd: String,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct TaskArgs {
    /// Numbers of clients, each of which makes one call at a time
    #[structopt(long, default_value = "1,64,256", value_name = "LIST")]
    pub(crate) clients: String,
    #[structopt(flatten)]
    pub(crate) rounds: Rounds,
    /// Server of etcd; none measures only raftgrid
    #[structopt(long, default_value = "etcd", value_name = "FILE")]
    pub(crate) etcd: String,
    /// Also count fsyncs, with strace, in a separate run
    #[structopt(long)]
    pub(crate) fsyncs: bool,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct KeysArgs {
    /// Run only these jobs
    #[structopt(
        long,
        use_delimiter = true,
        possible_values = &["put", "get", "watch", "txn", "stream"],
        value_name = "LIST"
    )]
    pub(crate) only: Vec<String>,
    #[structopt(flatten)]
    pub(crate) common: TaskArgs,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ClientsArgs {
    /// The program in benches/go/load; make bench-clients builds it
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub(crate) go: PathBuf,
    #[structopt(flatten)]
    pub(crate) common: TaskArgs,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ManyKeysArgs {
    /// Keys in the large store
    #[structopt(long, default_value = "10000000", value_name = "N")]
    pub(crate) keys: NonZeroU64,
    #[structopt(flatten)]
    pub(crate) rounds: Rounds,
}

#[derive(Clone, Copy, Debug, StructOpt)]
pub(crate) struct Rounds {
    /// Rounds of each side
    #[structopt(long, default_value = "5", value_name = "N")]
    pub(crate) rounds: u64,
    /// Length of a round
    #[structopt(
        long,
        default_value = "3s",
        value_name = "TIME",
        parse(try_from_str = duration::parse)
    )]
    pub(crate) time: Duration,
    /// Size of the data of a task, and of a value
    #[structopt(long, default_value = "256B", value_name = "SIZE", parse(try_from_str = bytes))]
    pub(crate) bytes: usize,
    /// Spread the connections over all servers, instead of calling the leader
    #[structopt(long)]
    pub(crate) all_replicas: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_have_units() {
        let cli = Cli::from_iter_safe("raftgrid-bench task --time 5s --bytes 0.5KiB".split(' '))
            .expect("well formed");
        let Benchmark::Task(task) = cli.benchmark else { panic!("it is task") };
        assert_eq!((task.rounds.time, task.rounds.bytes), (Duration::from_secs(5), 512));
    }
}
