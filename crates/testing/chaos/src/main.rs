//! The program `raftgrid-chaos`. See docs/internals/fault-injection.md.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use raftgrid_chaos::bits::{self, Campaign, Tools};
use raftgrid_chaos::cluster::{Program, program};
use raftgrid_chaos::disks::{self, Disks};
use raftgrid_chaos::failures::{self, PartResult};
use raftgrid_chaos::fault_run::{FireOptions, Outcome, fire};
use raftgrid_chaos::length::Length;
use raftgrid_chaos::load::ClientCounts;
use raftgrid_chaos::members::{MembershipOptions, members};
use raftgrid_chaos::nemesis::Fault;
use raftgrid_chaos::power::{damage, rebuild, record};
use raftgrid_chaos::report;
use raftgrid_chaos::soak::{Soak, soak};
use raftgrid_chaos::storm::{Storm, storm};
use raftgrid_chaos::train::Train;
use raftgrid_chaos::upgrade::{Upgrade, upgrade};
use raftgrid_state_machine::CLUSTER_VERSION;
use structopt::StructOpt;

/// Tests real clusters with crashes, partitions, full disks and power loss. Exits with status 1 if
/// a test fails.
#[derive(Debug, StructOpt)]
#[structopt(name = "raftgrid-chaos", rename_all = "kebab-case")]
struct Options {
    /// Seed for the harness's random choices. The processes' timing still varies.
    #[structopt(long, default_value = "1")]
    seed: u64,
    /// How much of each part runs: short for tests, normal for campaigns, long for a release.
    #[structopt(long, default_value = "normal")]
    length: Length,
    /// Run only these parts: kills, five, members, upgrade, netns, disk, clocks, power, soak, bits
    /// or storm. By default, all parts except the last three run. These need --python and --train.
    #[structopt(long)]
    only: Vec<String>,
    /// Number of kills in the run with three replicas.
    #[structopt(long)]
    kills: Option<u64>,
    /// Maximum duration of a run with faults, in seconds. For soak: the length of a window.
    #[structopt(long)]
    seconds: Option<u64>,
    /// Number of simulated power cuts.
    #[structopt(long)]
    points: Option<usize>,
    /// The controld binary to test. Default: the one next to this program.
    #[structopt(long)]
    controld: Option<PathBuf>,
    /// Number of membership changes.
    #[structopt(long)]
    changes: Option<usize>,
    /// Python interpreter with the package raftgrid, for a train job during the upgrade. Needs
    /// --train.
    #[structopt(long, requires = "train")]
    python: Option<PathBuf>,
    /// Training script. Needs --python.
    #[structopt(long, requires = "python")]
    train: Option<PathBuf>,
    /// Directories in which the script finds Python modules.
    #[structopt(long)]
    python_path: Option<PathBuf>,
    /// Number of bits runs with faults.
    #[structopt(long)]
    runs: Option<u64>,
    /// Run only this one of the bits runs.
    #[structopt(long)]
    run: Option<u64>,
    /// Ranks of each trainer in the bits runs. With several, the script must push a large state.
    #[structopt(long, default_value = "1")]
    processes: u32,
    /// The script of the bits runs is a loop with raftgrid.Run. Its job gets a spare.
    #[structopt(long = "loop")]
    is_loop: bool,
    /// Number of rounds of the storm. It decides how long the storm lasts.
    #[structopt(long)]
    rounds: Option<u64>,
    /// Number of workers, trainers and shards in the storm.
    #[structopt(long)]
    trainers: Option<usize>,
    /// Faults of trainers and workers per hour of the storm.
    #[structopt(long)]
    faults_per_hour: Option<u64>,
    /// Directory in which the files of failed runs are kept.
    #[structopt(long)]
    keep: Option<PathBuf>,
}

fn main() {
    match run(&Options::from_args()) {
        Ok(failed) if failed.is_empty() => {}
        Ok(failed) => {
            println!("{}", failures::summary(&failed));
            std::process::exit(1);
        }
        Err(error) => {
            eprintln!("{error:#}");
            std::process::exit(1);
        }
    }
}

/// Returns the parts that failed.
fn run(options: &Options) -> Result<Vec<PartResult>> {
    let mut suite = Suite::prepare(options)?;
    if let Err(error) = run_parts(options, &mut suite) {
        println!("{error:#}");
        suite.results.push(("the harness".to_owned(), vec![failures::causes(&error)]));
    }
    let clusters = suite.outcomes.into_iter().map(|outcome| (outcome.name, outcome.verdict.wrong));
    let failed: Vec<PartResult> =
        clusters.chain(suite.results).filter(|(_, wrong)| !wrong.is_empty()).collect();
    if failed.is_empty() && options.keep.is_none() {
        std::fs::remove_dir_all(&suite.dir).context("failed to remove the run's directory")?;
    }
    Ok(failed)
}

fn run_parts(options: &Options, suite: &mut Suite<'_>) -> Result<()> {
    let all = options.only.is_empty();
    let wanted = |part: &str| all || options.only.iter().any(|only| only == part);
    // Fail now if it isn't built, not after the other parts.
    let next = if wanted("upgrade") { Some(suite.copy_program("controld-next")?) } else { None };
    if wanted("kills") {
        suite.fire("three", |plan| {
            plan.kills = options.length.pick(30, 60, 200);
            plan.time = Duration::from_secs(options.length.pick(14, 140, 1_800));
        })?;
    }
    if wanted("five") {
        suite.fire("five", |plan| {
            plan.replicas = 5;
            plan.kills = options.length.pick(20, 25, 60);
            plan.time = Duration::from_secs(options.length.pick(9, 60, 420));
        })?;
    }
    if wanted("members") {
        suite.members().context("members")?;
    }
    if let Some(next) = next {
        suite.upgrade(next).context("upgrade")?;
    }
    if wanted("netns") {
        suite.namespaces()?;
    }
    if wanted("disk") {
        suite.disks()?;
    }
    if wanted("clocks") {
        suite.fire("clocks", |plan| {
            plan.faults = Fault::CLOCKS.to_vec();
            plan.time = Duration::from_secs(options.length.pick(20, 40, 120));
        })?;
    }
    // soak, bits and storm are campaigns of their own, so they run only if they are named.
    if options.only.iter().any(|only| only == "soak") {
        suite.soak()?;
    }
    if !suite.outcomes.is_empty() {
        println!("{}", report::clusters(&suite.outcomes));
    }
    if options.only.iter().any(|only| only == "bits") {
        let wrong = suite.bits().context("bits")?;
        suite.results.push(("bits".to_owned(), wrong));
    }
    if options.only.iter().any(|only| only == "storm") {
        let wrong = suite.storm().context("storm")?;
        suite.results.push(("storm".to_owned(), wrong));
    }
    if wanted("power") {
        match record::strace_works() {
            Err(error) => println!("skipped: power loss ({error:#})"),
            Ok(()) => suite.results.extend(
                power_loss(options, &suite.controld, &suite.dir.join("power")).context("power")?,
            ),
        }
    }
    Ok(())
}

/// The thresholds are low so that snapshots and log compaction happen during a run.
const SETTINGS: &str =
    "[raft]\nlog_tail_entries = 500\nsnapshot_threshold = 800\nsnapshot_interval = '2s'\n";

/// The shared settings of all runs, and their outcomes.
struct Suite<'a> {
    options: &'a Options,
    dir: PathBuf,
    controld: PathBuf,
    config: PathBuf,
    outcomes: Vec<Outcome>,
    /// The results of the parts that have no `Outcome`.
    results: Vec<PartResult>,
}

impl<'a> Suite<'a> {
    fn prepare(options: &'a Options) -> Result<Self> {
        let dir = match &options.keep {
            Some(dir) => dir.clone(),
            None => std::env::temp_dir().join(format!("raftgrid-chaos-{}", std::process::id())),
        };
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("failed to make {}", dir.display()))?;
        // Copy the program, so that a build during the run can't replace it.
        let built = options.controld.clone().map_or_else(|| program("controld"), Ok)?;
        let controld = dir.join("controld");
        std::fs::copy(&built, &controld)
            .with_context(|| format!("failed to copy {}", built.display()))?;
        println!("seed {}, {}, in {}", options.seed, built.display(), dir.display());
        let config = dir.join("controld.toml");
        std::fs::write(&config, SETTINGS).context("failed to write the settings")?;
        Ok(Self { options, dir, controld, config, outcomes: Vec::new(), results: Vec::new() })
    }

    /// Runs three replicas on loopback addresses with all faults for them. `change` can change the
    /// plan.
    fn fire(&mut self, name: &str, change: impl FnOnce(&mut FireOptions)) -> Result<()> {
        let mut plan = FireOptions {
            name: name.to_owned(),
            seed: self.options.seed,
            replicas: 3,
            kills: u64::MAX,
            time: Duration::ZERO,
            faults: Fault::LOOPBACK.to_vec(),
            routed: false,
            small_disks: false,
            wrap: Vec::new(),
            must_end: false,
            clients: ClientCounts { registers: 5, submitters: 2, workers: 2, kv: 3 },
            slowdown: self.slowdown(),
            controld: self.controld.clone(),
            config: self.config.clone(),
        };
        change(&mut plan);
        plan.kills = self.options.kills.unwrap_or(plan.kills);
        plan.time = self.options.seconds.map_or(plan.time, Duration::from_secs);
        self.outcomes.push(
            fire(&plan, &self.dir.join(name.replace(' ', "-"))).with_context(|| name.to_owned())?,
        );
        Ok(())
    }

    fn program(&self, config: &Path) -> Program {
        let flags = vec!["--config".to_owned(), config.display().to_string()];
        Program { file: self.controld.clone(), flags }
    }

    fn slowdown(&self) -> u32 {
        self.options.length.pick(1, 5, 5)
    }

    fn members(&mut self) -> Result<()> {
        let plan = MembershipOptions {
            name: "members".to_owned(),
            seed: self.options.seed,
            changes: self.options.changes.unwrap_or(self.options.length.pick(6, 25, 100)),
            program: self.program(&self.config),
            slowdown: self.slowdown(),
        };
        self.outcomes.push(members(&plan, &self.dir.join("members"))?);
        Ok(())
    }

    /// Upgrades a cluster to the program `next`, which supports one more cluster version.
    fn upgrade(&mut self, next: PathBuf) -> Result<()> {
        let held = self.dir.join("held.toml");
        std::fs::write(&held, format!("{SETTINGS}cluster_version_max = {CLUSTER_VERSION}\n"))
            .context("failed to write the settings")?;
        let plan = Upgrade {
            seed: self.options.seed,
            older: self.program(&self.config),
            newer: Program { file: next.clone(), ..self.program(&self.config) },
            held: Program { file: next, ..self.program(&held) },
            train: self.train(300)?,
            slowdown: self.slowdown(),
        };
        self.outcomes.push(upgrade(&plan, &self.dir.join("upgrade"))?);
        Ok(())
    }

    fn train(&self, rounds: u32) -> Result<Option<Train>> {
        let (Some(python), Some(script)) = (&self.options.python, &self.options.train) else {
            println!("skipped: train jobs (need --python and --train)");
            return Ok(None);
        };
        Ok(Some(Train {
            gridctl: program("gridctl")?,
            workerd: program("workerd")?,
            python: python.clone(),
            python_path: self.options.python_path.clone(),
            script: script.clone(),
            rounds,
        }))
    }

    /// Checks that a cluster doesn't grow under a steady load.
    fn soak(&mut self) -> Result<()> {
        let length = self.options.length;
        let window = length.pick(40, 210, 600);
        let windows = length.pick(4, 4, 12);
        let history = length.pick(15, 60, 120);
        // Shorter windows have fewer compactions, so their figures vary more. A short run ends
        // before the buffers are full.
        let growth_percent_max = length.pick(200, 30, 10);
        let config = self.dir.join("soak.toml");
        std::fs::write(
            &config,
            format!("{SETTINGS}\n[retention]\nage = '{history}s'\n[kv]\nhistory = '{history}s'\n"),
        )
        .context("failed to write the settings")?;
        let plan = Soak {
            seed: self.options.seed,
            program: self.program(&config),
            train: self.train(20)?.context("the part soak needs --python and --train")?,
            window: Duration::from_secs(self.options.seconds.unwrap_or(window)),
            windows,
            growth_percent_max,
        };
        self.outcomes.push(soak(&plan, &self.dir.join("soak"))?);
        Ok(())
    }

    /// Checks that a train job's model is the same, bit for bit, under all faults.
    fn bits(&self) -> Result<Vec<String>> {
        let options = self.options;
        let Options { seed, length, processes, is_loop, run: only, .. } = *options;
        // Islands and loops start slowly, so their runs need not arm all points.
        let starts_slowly = processes > 1 || is_loop;
        let short = starts_slowly || length == Length::Short;
        let rounds = if starts_slowly { 20 } else { length.pick(20, 30, 40) };
        let runs = if starts_slowly {
            length.pick(2, 2, 7)
        } else {
            length.pick(3, bits::RUNS_FOR_ALL_POINTS, 40)
        };
        let runs = options.runs.unwrap_or(runs);
        let tools = self.tools(rounds)?;
        let campaign = Campaign { seed, runs, short, processes, only };
        bits::prove(&tools, &campaign, &self.dir.join("bits"))
    }

    /// Checks that every shard counts in every round while trainers, workers and leaders fail.
    fn storm(&self) -> Result<Vec<String>> {
        let options = self.options;
        let length = options.length;
        // A normal storm has more rounds than the ledger keeps.
        let tools = self.tools(options.rounds.unwrap_or(length.pick(30, 110, 720)))?;
        let plan = Storm {
            seed: options.seed,
            trainers: options.trainers.unwrap_or(length.pick(6, 32, 32)),
            faults_per_hour: options.faults_per_hour.unwrap_or(length.pick(1_800, 375, 125)),
            shortening: length.pick(5, 1, 1),
            leader_interval: Duration::from_secs(length.pick(10, 30, 60)),
            step: Duration::from_millis(length.pick(500, 1_000, 1_000)),
        };
        storm(&tools, &plan, &self.dir.join("storm"))
    }

    fn tools(&self, rounds: u64) -> Result<Tools> {
        let options = self.options;
        let (Some(python), Some(script)) = (&options.python, &options.train) else {
            anyhow::bail!("this part needs --python and --train");
        };
        Ok(Tools {
            controld: self.controld.clone(),
            workerd: self.copy_program("workerd")?,
            gridctl: self.copy_program("gridctl")?,
            python: python.clone(),
            python_path: options.python_path.clone().unwrap_or_default(),
            script: script.clone(),
            is_loop: options.is_loop,
            rounds,
        })
    }

    /// Copies a program, so that a build during the run can't replace it.
    fn copy_program(&self, name: &str) -> Result<PathBuf> {
        let copy = self.dir.join(name);
        std::fs::copy(program(name)?, &copy).with_context(|| format!("failed to copy {name}"))?;
        Ok(copy)
    }

    fn namespaces(&mut self) -> Result<()> {
        if let Err(error) = raftgrid_chaos::netns::Net::new(3).map(drop) {
            println!("skipped: network namespaces ({error:#})");
            return Ok(());
        }
        let options = self.options;
        self.fire("namespaces", |plan| {
            plan.routed = true;
            plan.faults = Fault::ROUTED.to_vec();
            plan.time = Duration::from_secs(options.length.pick(5, 30, 120));
        })
    }

    fn disks(&mut self) -> Result<()> {
        let options = self.options;
        let small = self.dir.join("small-disk.toml");
        disks::settings(&small)?;
        match Disks::mount(&[self.dir.join("trial")]).map(drop) {
            Err(error) => println!("skipped: full disks ({error:#})"),
            Ok(()) => self.fire("full disks", |plan| {
                plan.small_disks = true;
                plan.faults = Fault::DISKS.to_vec();
                plan.config = small;
                plan.time = Duration::from_secs(options.length.pick(7, 45, 120));
            })?,
        }
        if let Err(error) = record::strace_works() {
            println!("skipped: slow and failing disks ({error:#})");
            return Ok(());
        }
        self.fire("slow disk", |plan| {
            plan.wrap = disks::slow_fsync(40_000);
            plan.time = Duration::from_secs(options.length.pick(4, 20, 60));
        })?;
        self.fire("failing disk", |plan| {
            plan.wrap = disks::failing_fsync(40);
            plan.must_end = true;
            plan.faults = vec![(Fault::StopFollower, 1)];
            plan.time = Duration::from_secs(options.length.pick(4, 10, 30));
        })
    }
}

/// Simulates power loss, truncated logs and flipped bits. Returns a result per kind of damage.
fn power_loss(options: &Options, controld: &Path, dir: &Path) -> Result<Vec<PartResult>> {
    let length = options.length;
    let starts = length.pick(2, 3, 3);
    let tasks = length.pick(240, 1_200, 1_200);
    let cuts = options.points.unwrap_or(length.pick(60, 250, 1_200));
    let truncation_step_bytes = length.pick(67, 7, 1);
    let flips = length.pick(30, 100, 500);
    let recording = record::record(controld, dir, options.seed, starts, tasks)?;
    let events: usize = recording.runs.iter().map(Vec::len).sum();
    println!("recorded: {events} calls, {} acknowledged submissions", recording.acks.len());
    let mut boots = rebuild::rebuild(&recording, cuts, options.seed, dir)?;
    boots.push(rebuild::self_test(&recording, 24, options.seed)?);
    boots.extend(damage::torn_tail(&recording, truncation_step_bytes, dir)?);
    boots.extend(damage::bit_flips(&recording, flips, options.seed, dir)?);
    println!("{}", report::boots(&boots));
    Ok(boots.into_iter().map(|boots| (boots.name, boots.wrong)).collect())
}
