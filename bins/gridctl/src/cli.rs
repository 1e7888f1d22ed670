//! The command line: the options of every command, and the nouns.
//!
//! The verbs of a noun, with their flags and what they do, are in the noun's file in the crate
//! `commands`. To add a verb, add a variant to the noun's enum and an arm to its `run`.

use raftgrid_config::usage::{self, Parsed};
use raftgrid_terminal::failure::{Failure, Refusal, Result};
use structopt::StructOpt;
use structopt::clap::AppSettings;

use crate::completions::{self, Completions};
use crate::help;
use raftgrid_commands::access::group::{self, Group};
use raftgrid_commands::access::issue::{self, User};
use raftgrid_commands::access::login::{self, Login};
use raftgrid_commands::access::token::{self, Token};
use raftgrid_commands::access::usage::{self as hours, Usage};
use raftgrid_commands::cluster::debug::{self, DebugCommand};
use raftgrid_commands::cluster::member::{self, Member};
use raftgrid_commands::cluster::node::{self, Node};
use raftgrid_commands::cluster::{self, Cluster};
use raftgrid_commands::context::Context;
use raftgrid_commands::daily::cancel::{self, Cancel};
use raftgrid_commands::daily::dashboard::{self, Dashboard};
use raftgrid_commands::daily::logs::{self, Logs};
use raftgrid_commands::daily::status::{self, Status};
use raftgrid_commands::data::artifact::{self, Artifact};
use raftgrid_commands::data::kv::{self, Kv};
use raftgrid_commands::data::secret::{self, Secret};
use raftgrid_commands::global_options::Global;
use raftgrid_commands::job::flower::{self, Flower};
use raftgrid_commands::job::list::Ls;
use raftgrid_commands::job::schedule::{self, Schedule};
use raftgrid_commands::job::torchrun::{self, Torchrun};
use raftgrid_commands::job::train::{self, Train};
use raftgrid_commands::job::{self, Job};
use raftgrid_commands::local::demo::{self, Demo};
use raftgrid_commands::local::dev::{self, Dev};
use raftgrid_commands::machine::down;
use raftgrid_commands::machine::join::{self, Join};
use raftgrid_commands::machine::up::{self, Up};
use raftgrid_commands::task::queue::{self, Queue};
use raftgrid_commands::task::{self, Task};

/// Train models on machines that fail
#[derive(Debug, StructOpt)]
#[structopt(name = "gridctl", setting = AppSettings::SubcommandRequired,
            global_setting = AppSettings::UnifiedHelpMessage,
            global_setting = AppSettings::VersionlessSubcommands,
            global_setting = AppSettings::DeriveDisplayOrder)]
pub(crate) struct Cli {
    #[structopt(flatten)]
    pub(crate) global: Global,
    #[structopt(subcommand)]
    pub(crate) command: Command,
}

// No doc comment, for the same reason as `Global`.
#[derive(Debug, StructOpt)]
#[allow(clippy::large_enum_variant, reason = "a process has one command")]
pub(crate) enum Command {
    /// Train a model: upload a script with its folder and run it in rounds
    Train(Train),
    /// Run a script for torchrun as it is; its checkpoints outlive its machines
    Torchrun(Torchrun),
    /// Show the replicas, nodes and jobs, or one job
    Status(Status),
    /// Follow the output of a job
    Logs(Logs),
    /// List jobs, the newest first
    Ls(Ls),
    /// End jobs
    Cancel(Cancel),
    /// Open the web dashboard
    Dashboard(Dashboard),
    /// Start a secured cluster on this machine, or start this machine again
    Up(Up),
    /// Add this machine to a cluster, with the line that it has printed
    Join(Join),
    /// Stop what up or join has started, and keep the data
    Down,
    /// A cluster for experiments on this machine: up, status, kill, restart, down
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Dev(Dev),
    /// Train a model three times, once while processes are killed, and compare the results
    Demo(Demo),
    /// Jobs: submit, ls, describe, logs, wait, cancel, …
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Job(Job),
    /// Tasks: run, ls, describe, logs, cancel, …
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Task(Task),
    /// Flower apps, as they are: run
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Flower(Flower),
    /// Jobs that start at times of a cron expression: ls, describe, pause, trigger, …
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Schedule(Schedule),
    /// Stored files, such as models: push, get, tag, ls, describe, rm, verify
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Artifact(Artifact),
    /// Tokens and passwords that only tasks get: put, ls, rm
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Secret(Secret),
    /// Replicated keys and values: put, get, watch, ls, rm
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Kv(Kv),
    /// Worker machines: ls, describe, drain, cordon, uncordon, clear, invite
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Node(Node),
    /// Replicas of the control plane: ls, invite, rm, replace, …
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Member(Member),
    /// The control plane as a whole: status, doctor, leader, backup, restore, …
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Cluster(Cluster),
    /// Queues of tasks, with weights and quotas: put, ls, describe, rm
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Queue(Queue),
    /// Show the processor and GPU hours of each group
    Usage(Usage),
    /// Tools for developers and for repairs: stats, verify-leader, barrier, set-time
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Debug(DebugCommand),
    /// Check an access file, and use it for all later commands
    Login(Login),
    /// Forget the access file of gridctl login
    Logout,
    /// Show your name, role and group in the cluster
    Whoami,
    /// Users of the cluster: add
    #[structopt(setting = AppSettings::SubcommandRequired)]
    User(User),
    /// Groups of users, with their quotas: ls, quota
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Group(Group),
    /// Tokens of users and workers, and invitations: ls, revoke
    #[structopt(setting = AppSettings::SubcommandRequired)]
    Token(Token),
    /// Print a completion script, for example: source <(gridctl completions bash)
    Completions(Completions),
    /// Print the words that can come next, for the scripts of gridctl completions
    #[structopt(name = "__complete", setting = AppSettings::Hidden)]
    Complete {
        /// Words after gridctl, up to the incomplete one
        #[structopt(last = true)]
        words: Vec<String>,
    },
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result<()> {
        let (list, describe) = self.hints();
        self.dispatch(context).map_err(|failure| {
            failure
                .with_hint_for(Refusal::NotFound, list)
                .with_hint_for(Refusal::Precondition, describe)
        })
    }

    /// Returns what to try if the command's object doesn't exist, and if it is in the wrong state.
    fn hints(&self) -> (&'static str, String) {
        let about = |list: &'static str, describe: &str, name: Option<&str>| {
            (list, name.map_or_else(|| list.to_owned(), |name| format!("{describe} {name}")))
        };
        match self {
            // These create their object. A refusal is about another one, such as a queue.
            Self::Train(_)
            | Self::Torchrun(_)
            | Self::Flower(_)
            | Self::Job(Job::Submit { .. })
            | Self::Task(Task::Run { .. }) => {
                ("correct that name, or create it first", String::new())
            }
            Self::Job(command) => about("gridctl job ls", "gridctl job describe", command.object()),
            Self::Task(command) => {
                about("gridctl task ls", "gridctl task describe", command.object())
            }
            Self::Node(command) => {
                about("gridctl node ls", "gridctl node describe", command.object())
            }
            Self::Schedule(command) => {
                about("gridctl schedule ls", "gridctl schedule describe", command.object())
            }
            Self::Queue(command) => {
                about("gridctl queue ls", "gridctl task ls --queue", command.object())
            }
            Self::Kv(command) => about("gridctl kv ls", "gridctl kv get", command.object()),
            Self::Artifact(command) => {
                about("gridctl artifact ls", "gridctl artifact describe", command.object())
            }
            Self::Status(_) | Self::Logs(_) | Self::Cancel(_) | Self::Dashboard(_) => {
                ("gridctl ls", "gridctl ls".to_owned())
            }
            Self::Secret(_) => ("gridctl secret ls", String::new()),
            Self::Member(_) | Self::Cluster(_) | Self::Debug(_) => {
                ("gridctl member ls", "gridctl cluster status".to_owned())
            }
            Self::User(_) | Self::Token(_) => ("gridctl token ls", "gridctl token ls".to_owned()),
            _ => ("", String::new()),
        }
    }

    fn dispatch(self, context: &Context) -> Result<()> {
        match self {
            Self::Status(args) => status::run(context, args),
            Self::Logs(args) => logs::run(context, args),
            Self::Ls(args) => job::run(context, Job::Ls(args)),
            Self::Cancel(args) => cancel::run(context, args),
            Self::Dashboard(args) => dashboard::run(context, &args),
            Self::Up(args) => up::run(context, &args),
            Self::Join(args) => join::run(context, &args),
            Self::Down => down::run(context),
            Self::Dev(command) => dev::run(context, command),
            Self::Train(args) => train::run(context, &args),
            Self::Torchrun(args) => torchrun::run(context, &args),
            Self::Flower(command) => flower::run(context, command),
            Self::Job(command) => job::run(context, command),
            Self::Task(command) => task::run(context, command),
            Self::Node(command) => node::run(context, command),
            Self::Schedule(command) => schedule::run(context, command),
            Self::Queue(command) => queue::run(context, command),
            Self::Usage(args) => hours::run(context, &args),
            Self::Kv(command) => kv::run(context, command),
            Self::Artifact(command) => artifact::run(context, command),
            Self::Secret(command) => secret::run(context, command),
            Self::Member(command) => member::run(context, command),
            Self::Cluster(command) => cluster::run(context, command),
            Self::Login(args) => login::login(context, &args),
            Self::Logout => login::logout(context),
            Self::Whoami => login::whoami(context),
            Self::User(command) => issue::user(context, command),
            Self::Token(command) => token::run(context, command),
            Self::Group(command) => group::run(context, command),
            Self::Debug(command) => debug::run(context, command),
            Self::Completions(args) => completions::run(&args),
            Self::Demo(args) => demo::run(context, &args),
            Self::Complete { words } => completions::print_next_words(&Cli::clap(), &words),
        }
    }
}

/// Reads the command line. `words` begins with the name of the program.
pub(crate) fn parse(words: &[String]) -> Result<Parsed<Cli>> {
    match usage::parse("gridctl", words) {
        Ok(Parsed::Text(text)) => Ok(Parsed::Text(help::grouped(&Cli::clap(), text))),
        Ok(command) => Ok(command),
        Err(error) => Err(Failure::usage(error.cause, error.hint)),
    }
}

#[cfg(test)]
#[path = "cli_tests.rs"]
mod tests;
