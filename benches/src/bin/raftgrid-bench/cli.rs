//! The command line of `raftgrid-bench`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use raftgrid_config::{InvalidValue, duration, size};
use structopt::StructOpt;
use structopt::clap::AppSettings;

/// Compare raftgrid with etcd, Ray, Flower and nginx on this machine
#[derive(Debug, StructOpt)]
#[structopt(name = "raftgrid-bench", setting = AppSettings::SubcommandRequired, global_setting = AppSettings::UnifiedHelpMessage,
            global_setting = AppSettings::VersionlessSubcommands)]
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
    /// Failover after many jobs have run, compared with a new cluster
    ManyJobs(ManyJobsArgs),
    /// No-op tasks from submission to report, compared with tasks of Ray
    Life(LifeArgs),
    /// Memory, CPU and lists with many tasks and many idle workers
    Scale(ScaleArgs),
    /// Training rounds that return the model as its gradient, compared with Flower
    Model(ModelArgs),
    /// Downloads of an artifact by several workers at the same time, compared with nginx
    Fetch(FetchArgs),
    /// Rounds with large gradients: throughput, and memory of the replicas
    Sum(SumArgs),
    /// Large values on five replicas behind slow links, erasure-coded and replicated; needs root
    Value(ValueArgs),
    /// The client of value, in the namespace of the leader
    #[structopt(setting = AppSettings::Hidden)]
    ValueClient(ValueClientArgs),
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ValueArgs {
    /// Rate of the link of each replica, as tc reads it
    #[structopt(long, default_value = "10mbit", value_name = "RATE")]
    pub(crate) links: String,
    /// Size of a value
    #[structopt(long, default_value = "1MB", value_name = "SIZE", parse(try_from_str = bytes))]
    pub(crate) bytes: usize,
    /// Values of each kind
    #[structopt(long, default_value = "20", value_name = "N")]
    pub(crate) values: u64,
    /// Write the erasure-coded value as an artifact, not as the value of a key
    #[structopt(long)]
    pub(crate) artifact: bool,
    /// Begin each write when the previous one is acknowledged, and not when it is on all replicas
    #[structopt(long)]
    pub(crate) at_once: bool,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ValueClientArgs {
    /// Client address of the leader
    #[structopt(long, value_name = "ADDRESS")]
    pub(crate) leader: String,
    /// Size of a value
    #[structopt(long, value_name = "SIZE", parse(try_from_str = bytes))]
    pub(crate) bytes: usize,
    /// Values of each kind
    #[structopt(long, value_name = "N")]
    pub(crate) values: u64,
    /// Write the erasure-coded value as an artifact
    #[structopt(long)]
    pub(crate) artifact: bool,
    /// Begin each write when the previous one is acknowledged
    #[structopt(long)]
    pub(crate) at_once: bool,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ModelArgs {
    /// Size of the model and of each gradient
    #[structopt(long, default_value = "64", value_name = "MIB")]
    pub(crate) mib: u64,
    /// Rounds of each side
    #[structopt(long, default_value = "5", value_name = "N")]
    pub(crate) rounds: u64,
    /// Trainers, and clients of Flower
    #[structopt(long, default_value = "2", value_name = "N")]
    pub(crate) trainers: usize,
    /// Python interpreter that has Flower; without it, only raftgrid is measured
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub(crate) flower: Option<PathBuf>,
    /// Python interpreter of the trainers [default: that of gridctl dev up]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub(crate) python: Option<PathBuf>,
    /// Also count the fsyncs of the replicas, with strace, in a separate run
    #[structopt(long)]
    pub(crate) fsyncs: bool,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct SumArgs {
    /// Size of each gradient
    #[structopt(long, default_value = "256", value_name = "MIB")]
    pub(crate) mib: u64,
    /// Numbers of gradients in a round, each from another trainer
    #[structopt(long, default_value = "2,4,8", value_name = "LIST")]
    pub(crate) gradients: String,
    /// Rounds for each number
    #[structopt(long, default_value = "5", value_name = "N")]
    pub(crate) rounds: u64,
    /// Python interpreter of the trainers [default: that of gridctl dev up]
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub(crate) python: Option<PathBuf>,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct FetchArgs {
    /// Size of the artifact
    #[structopt(long, default_value = "1024", value_name = "MIB")]
    pub(crate) mib: u64,
    /// Numbers of workers that download at the same time
    #[structopt(long, default_value = "1,2,4", value_name = "LIST")]
    pub(crate) workers: String,
    /// Rounds of each side
    #[structopt(long, default_value = "5", value_name = "N")]
    pub(crate) rounds: u64,
    /// Server of nginx; none measures only raftgrid
    #[structopt(long, default_value = "nginx", value_name = "FILE")]
    pub(crate) nginx: String,
    /// Verify the bytes on both sides, but write them to no file
    #[structopt(long)]
    pub(crate) discard: bool,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ScaleArgs {
    /// Waiting tasks
    #[structopt(long, default_value = "1000000", value_name = "N")]
    pub(crate) tasks: u64,
    /// Size of the data of a task
    #[structopt(long, default_value = "256", value_name = "SIZE", parse(try_from_str = bytes))]
    pub(crate) bytes: usize,
    /// Pages of 1,000 tasks to list
    #[structopt(long, default_value = "1000", value_name = "N")]
    pub(crate) pages: usize,
    /// Idle workers, each with its own connection
    #[structopt(long, default_value = "10000", value_name = "N")]
    pub(crate) workers: usize,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct LifeArgs {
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
    /// Workers of raftgrid
    #[structopt(long, default_value = "2", value_name = "N")]
    pub(crate) workers: usize,
    /// Tasks that are open at once
    #[structopt(long, default_value = "4096", value_name = "N")]
    pub(crate) open: u64,
    /// Submissions in a batch, and tasks in a poll
    #[structopt(long, default_value = "256", value_name = "N")]
    pub(crate) batch: u64,
    /// Python interpreter that has raftgrid: run Python workers in place of simulated ones
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub(crate) serve: Option<PathBuf>,
    /// Python interpreter that has Ray; without it, only raftgrid is measured
    #[structopt(long, parse(from_os_str), value_name = "FILE")]
    pub(crate) ray: Option<PathBuf>,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct FailoverArgs {
    /// Kills of the leader on each side
    #[structopt(long, default_value = "100", value_name = "N")]
    pub(crate) kills: u64,
    /// Server of etcd; none measures only raftgrid
    #[structopt(long, default_value = "etcd", value_name = "FILE")]
    pub(crate) etcd: String,
}

#[derive(Clone, Debug, StructOpt)]
pub(crate) struct ManyJobsArgs {
    /// Jobs that run between the two measurements
    #[structopt(long, default_value = "1000000", value_name = "N")]
    pub(crate) jobs: u64,
    /// Kills of the leader in each measurement
    #[structopt(long, default_value = "20", value_name = "N")]
    pub(crate) kills: u64,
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
        possible_values = &["put", "get", "empty", "watch", "txn", "stream"],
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
    #[structopt(long, default_value = "256", value_name = "SIZE", parse(try_from_str = bytes))]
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
