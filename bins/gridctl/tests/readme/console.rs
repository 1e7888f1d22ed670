//! Runs the `console` blocks of docs/ on one machine, with local addresses and paths.

use std::collections::VecDeque;
use std::process::{Child, Output};
use std::time::{Duration, Instant};

use raftgrid_local_cluster::ports;
use raftgrid_local_cluster::state::DevState;
use serde_json::Value;

use crate::commands::row;
use crate::markdown::{blocks, pages};
use crate::sandbox::{Sandbox, python};

/// Longest time for a command, and for a condition to become true.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The output of the programs that keep running.
const LOG: &str = "background.log";

/// The first words of the commands that don't run here.
const NOT_RUN: &[&str] = &[
    // They need root.
    "apt-get ",
    "chmod ",
    "chown ",
    "systemctl ",
    // ml-code/tests/test_lab_upkeep.py runs them.
    "gridctl cluster recover --yes",
    "gridctl up --restore ",
    // They need another machine, a bucket or GPUs.
    "aws ",
    "gridctl artifact push s3://",
    "gridctl flower run my-app",
    "gridctl torchrun --nnodes 2 --nproc-per-node 8 ",
    "torchrun ",
    // Not every machine has it.
    "openssl rand ",
    // They install packages.
    ".venv/bin/pip ",
    "/opt/raftgrid/bin/pip ",
    "pip ",
    "python3 -m venv ",
    "source .venv/",
    // Builds, benchmarks and campaigns take minutes.
    "cargo ",
    "cp ../../Cargo.lock ",
    "make ",
    "raftgrid-bench ",
    "target/release/raftgrid-chaos ",
];

/// Pages that need a cloud, or what the campaigns `platforms` and `machines` start.
const ON_PLATFORMS: &[&str] = &[
    "docs/how-to/deploy-across-clouds.md",
    "docs/how-to/run-on-kubernetes.md",
    "docs/how-to/run-on-skypilot.md",
    "docs/how-to/run-on-slurm.md",
    "docs/how-to/use-images.md",
];

/// Prepares what a page takes for granted, and runs all of its commands.
type Scenario = fn(&mut Session);

/// Defines `PAGES_WITH_SCENARIOS`, and a test for each scenario.
macro_rules! scenarios {
    ($($scenario:ident: $page:literal,)*) => {
        const PAGES_WITH_SCENARIOS: &[&str] = &[$($page),*];
        mod page {
            $(
                #[test]
                #[ignore = "needs the Python packages of `make test`"]
                fn $scenario() {
                    super::run_scenario($page, super::$scenario);
                }
            )*
        }
    };
}

scenarios! {
    readme: "README.md",
    data_sets: "docs/how-to/use-data-sets.md",
    deploy: "docs/how-to/deploy.md",
    deploy_by_hand: "docs/how-to/deploy-by-hand.md",
    goodput: "docs/how-to/raise-the-goodput.md",
    mirror_artifacts: "docs/how-to/mirror-artifacts.md",
    sites: "docs/how-to/train-across-sites.md",
    torchrun: "docs/how-to/run-torchrun.md",
    upgrade: "docs/how-to/upgrade.md",
    secrets: "docs/how-to/use-secrets.md",
    etcd_api: "docs/reference/etcd-api.md",
    job_files: "docs/reference/job-files.md",
    recover: "docs/how-to/recover-from-a-lost-majority.md",
    replace_a_replica: "docs/how-to/replace-a-replica.md",
    add_a_second_machine: "docs/tutorial/add-a-second-machine.md",
    torchft: "docs/tutorial/bring-your-own-code/torchft.md",
}

fn runnable_commands(page: &str) -> VecDeque<String> {
    let console = blocks(page).into_iter().filter(|block| block.language == "console");
    let is_runnable = |command: &String| !NOT_RUN.iter().any(|words| command.starts_with(*words));
    console.flat_map(|block| block.commands()).filter(is_runnable).collect()
}

/// Follows one page from top to bottom. Its methods name the next command by its first words.
struct Session {
    sandbox: Sandbox,
    commands: VecDeque<String>,
    background: Vec<Child>,
    /// The folders of `gridctl up` and `gridctl join`.
    machines: Vec<String>,
}

impl Session {
    /// Replaces a text in all remaining commands.
    fn replace(&mut self, documented: &str, local: &str) {
        for command in &mut self.commands {
            *command = command.replace(documented, local);
        }
    }

    /// Starts a dev cluster in place of the page's cluster.
    fn start_cluster(&mut self, replicas: u32, workers: u32) -> DevState {
        self.succeed(&format!("gridctl dev up --detach --replicas {replicas} --workers {workers}"));
        let state =
            DevState::expect(&self.sandbox.path(".raftgrid-dev")).expect("the cluster is up");
        let endpoints = state.endpoints();
        self.replace("127.0.0.1:40051", &endpoints[0]);
        self.replace("10.0.0.1:40051,10.0.0.2:40051,10.0.0.3:40051", &endpoints.join(","));
        state
    }

    /// Runs `gridctl up` or `gridctl join` for a further machine, on loopback and without systemd.
    /// The first machine has the default folder. Returns what the command printed.
    fn start_machine(&mut self, command: &str) -> String {
        let number = self.machines.len();
        let folder =
            if number == 0 { "data/raftgrid".to_owned() } else { format!("machine-{number}") };
        let ports = ports::choose(3).expect("three ports are free");
        let ports = Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
        let command = command.trim().replace(" --service", "");
        self.machines.push(folder.clone());
        self.succeed(&format!(
            "{command} --dir {folder} --name machine-{number} --address 127.0.0.1 --ports {ports}"
        ))
    }

    /// Runs the next command, which is `gridctl up`. Returns its line for workers.
    fn up(&mut self) -> String {
        let up = self.take("gridctl up");
        let printed = self.start_machine(&up);
        let line = printed.lines().find(|line| line.starts_with("gridctl join "));
        line.expect("it prints a line").to_owned()
    }

    /// Runs `line` in place of the next command, which only shows its beginning.
    fn join(&mut self, line: &str) {
        self.take("gridctl join");
        self.start_machine(line);
    }

    /// Writes the `python` block of a page that begins with `# FILE`.
    fn write_script(&self, page: &str, file: &str) {
        let script = blocks(page)
            .into_iter()
            .find(|block| block.first_line().strip_prefix("# ") == Some(file));
        self.sandbox.write(file, &script.expect("the page shows the script").text);
    }

    fn take(&mut self, words: &str) -> String {
        let command = self.commands.pop_front().unwrap_or_default();
        assert!(
            command.starts_with(words),
            "expected `{words}`, but the page continues with `{command}`"
        );
        command
    }

    fn run(&mut self, words: &str) -> String {
        let command = self.take(words);
        self.succeed(&command)
    }

    fn export(&mut self) {
        let command = self.take("export ");
        self.sandbox.export(&command);
    }

    /// Starts the next command, and leaves it running.
    fn start(&mut self, words: &str) {
        let command = self.take(words);
        self.spawn(&command);
    }

    fn spawn(&mut self, command: &str) {
        self.background.push(
            self.sandbox
                .shell(&format!("exec >>{LOG} 2>&1; exec {command}"))
                .spawn()
                .expect("sh runs"),
        );
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.sandbox.path(LOG)).unwrap_or_default()
    }

    fn output(&self, command: &str) -> Output {
        let limited = format!("timeout --foreground -s KILL {} env {command}", TIMEOUT.as_secs());
        self.sandbox.shell(&limited).output().expect("sh runs")
    }

    fn succeed(&self, command: &str) -> String {
        let output = self.output(command);
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Repeats a command until it succeeds and `is_done` accepts what it printed.
    fn repeat_until(&self, command: &str, is_done: impl Fn(&str) -> bool) {
        let begin = Instant::now();
        loop {
            let output = self.output(command);
            if output.status.success() && is_done(&String::from_utf8_lossy(&output.stdout)) {
                return;
            }
            assert!(begin.elapsed() < TIMEOUT, "{command}: {output:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for child in &mut self.background {
            let _ = child.kill();
            let _ = child.wait();
        }
        for folder in &self.machines {
            self.output(&format!("gridctl down --dir {folder}"));
        }
        if std::thread::panicking() {
            println!("{}", self.log());
        }
    }
}

fn run_scenario(page: &str, scenario: Scenario) {
    let mut session = Session {
        sandbox: Sandbox::new(&python()),
        commands: runnable_commands(page),
        background: Vec::new(),
        machines: Vec::new(),
    };
    scenario(&mut session);
    assert!(
        session.commands.is_empty(),
        "the scenario of {page} doesn't run {:?}",
        session.commands
    );
}

#[test]
fn every_console_command_runs_or_has_a_reason_not_to() {
    for page in pages().into_iter().filter(|page| !ON_PLATFORMS.contains(&page.as_str())) {
        let commands = runnable_commands(&page);
        let has_scenario = PAGES_WITH_SCENARIOS.contains(&page.as_str());
        assert!(
            has_scenario || commands.is_empty(),
            "add {page} to scenarios!, or these to NOT_RUN: {commands:?}"
        );
    }
}

/// Leaves out the training, which ml-code/tests/integrations/test_torchft.py runs.
fn torchft(session: &mut Session) {
    session.run("gridctl dev up");
    let state =
        DevState::expect(&session.sandbox.path(".raftgrid-dev")).expect("the cluster is up");
    session
        .replace("127.0.0.1:40051,127.0.0.1:40052,127.0.0.1:40053", &state.endpoints().join(","));
    session.replace(
        "python ml-code/examples/torchft/train.py",
        "sh -c 'echo got $TORCHFT_LIGHTHOUSE' sh",
    );
    for _ in 0..2 {
        assert!(session.run("workerd lighthouse").contains("got http://127.0.0.1:"));
    }
    session.succeed("gridctl kv put lighthouses/example group-0");
    session.run("gridctl dev kill");
    session.run("gridctl kv get");
}

/// Its jobs get no worker, so they can't scale. ml-code/tests/test_scale.py has real trainings.
fn goodput(session: &mut Session) {
    session.start_cluster(1, 0);
    session.sandbox.write("job/train.py", include_str!("../../../controld/tests/scripts/line.py"));
    session.replace("train.py", "job/train.py");
    session.run("gridctl train");
    session.run("gridctl train");
    session.take("gridctl job scale");
}

/// A plain script takes the place of the training. ml-code/tests/integrations has real ones.
fn torchrun(session: &mut Session) {
    session.start_cluster(1, 1);
    let script = "import os, sys\nos.makedirs('out', exist_ok=True)\n\
                  open('out/model.pt', 'a+').read()\n\
                  if '--train_file' in sys.argv:\n    print(open(sys.argv[2]).read())\n";
    session.sandbox.write("train.py", script);
    session.sandbox.write("text/train.txt", "a first sentence");
    session.run("gridctl artifact push");
    session.replace("gridctl torchrun", "gridctl task run --id train --gang 1");
    session.replace(" train.py ", " -- python train.py ");
    assert!(session.run("gridctl task run").contains("a first sentence"));
    assert!(session.run("gridctl job describe").contains("model.pt in train/checkpoints@1"));
    session.run("gridctl artifact ls");
    session.run("gridctl artifact get");
    assert!(session.sandbox.path("out/model.pt").is_file());
    assert!(session.run("gridctl artifact ls").contains("model.pt"));
    for _ in 0..2 {
        session.run("gridctl job resume");
        session.succeed("gridctl job wait train");
    }
}

/// Runs one replica with the page's settings, and one worker.
fn deploy_by_hand(session: &mut Session) {
    let page = "docs/how-to/deploy-by-hand.md";
    let certs = blocks(page)
        .into_iter()
        .find(|block| block.language == "sh")
        .expect("it makes certificates");
    session.succeed(&certs.commands()[0]);
    session.sandbox.write("certs/secrets.key", &"random".repeat(6));
    let [raft, client] = free_addresses();
    let local = [
        ("/etc/raftgrid/join", "join"),
        ("/etc/raftgrid/", "certs/"),
        ("/var/lib/", ""),
        ("/opt/raftgrid", "./.venv"),
    ];
    let mut settings = blocks(page).into_iter().filter(|block| block.language == "toml");
    for file in ["controld.toml", "workerd.toml"] {
        let text = settings.next().expect("the page shows the file").text;
        session.sandbox.write(
            file,
            &local.iter().fold(text, |text, (documented, local)| text.replace(documented, local)),
        );
    }
    session.spawn(&format!(
        "controld --config controld.toml --client-tls --preset local --http-addr off \
         --raft-addr {raft} --client-addr {client} --peers 1={raft}/{client}"
    ));
    session.write_script("docs/tutorial/train-your-own-model.md", "my-model/train.py");
    session.replace("/var/lib/", "");
    session.replace("--shards 10 --trainers 10 --rounds 300", "--shards 2 --trainers 1 --rounds 3");
    log_in(session);
    let status = session.take("gridctl cluster status");
    // It asks each replica only once, with a short timeout.
    session.repeat_until(&status, |_| true);
    session.run("gridctl user add");
    session.run("gridctl node invite");
    session.spawn("workerd --config workerd.toml");
    session.run("gridctl train");
}

/// Adds the first user, as soon as the replica has written its admin's file.
fn log_in(session: &mut Session) {
    let add = session.take("gridctl user add");
    session.repeat_until(&add, |_| true);
    session.run("gridctl login");
}

fn mirror_artifacts(session: &mut Session) {
    session.start_cluster(1, 0);
    session.sandbox.write("model.safetensors", "from the bucket");
    session.run("gridctl artifact push");
}

fn upgrade(session: &mut Session) {
    session.start_machine("gridctl up");
    session.replace("/backups/", "");
    session.run("gridctl cluster backup");
    assert!(session.sandbox.path("before-upgrade.tar").is_file());
    session.run("gridctl down");
    session.run("gridctl up");
    assert!(session.succeed("gridctl status").contains("1 of 1 healthy"));
}

fn etcd_api(session: &mut Session) {
    session.start_cluster(1, 0);
    session.sandbox.export("export ETCDCTL_DIAL_TIMEOUT=120s ETCDCTL_COMMAND_TIMEOUT=120s");
    session.export();
    session.run("etcdctl put");
    session.start("etcdctl watch");
    session.repeat_until("etcdctl put greeting welcome", |_| session.log().contains("welcome"));
    session.run("ETCDCTL_ENDPOINTS=");
    session.succeed("etcdctl del greeting");
    session.run("gridctl kv import");
    assert!(session.succeed("etcdctl get greeting").contains("welcome"));
}

const JOB_WITH_OUTPUTS: &str = r#"
name = "plot"
type = "command"
command.argv = ["sh", "-c", "mkdir out && echo 1 > out/a && echo 2 > loss.png"]
task.outputs = ["loss.png", "out"]
"#;

fn secrets(session: &mut Session) {
    session.start_cluster(1, 1);
    session.sandbox.write("token", "open-sesame\n");
    session.sandbox.write("job/download.py", "import os; print(os.environ['HF_TOKEN'].upper())");
    session.replace("~/.cache/huggingface/token", "token");
    session.replace("download.py", "job/download.py");
    session.run("cat token | gridctl secret put");
    assert!(session.run("gridctl task run").contains("OPEN-SESAME"));
}

fn sites(session: &mut Session) {
    session.start_cluster(1, 0);
    session.succeed("gridctl node invite --uses 3 --out join.json");
    session.sandbox.write("job/train.py", include_str!("../../../controld/tests/scripts/line.py"));
    session.replace("train.py", "job/train.py");
    session.replace("workerd ", "workerd --python .venv/bin/python --preset local ");
    let worker = session.take("workerd");
    let named = |command: &str, name: &str| {
        command.replace("--dir worker", &format!("--dir {name} --node-id {name}"))
    };
    session.spawn(&named(&worker, "a"));
    session.spawn(&named(&worker, "b").replace("north", "south"));
    session.run("gridctl train");
    session.succeed("gridctl job wait a");
    let choosy = session.take("workerd");
    session.spawn(&named(&choosy, "choosy"));
    session.repeat_until("gridctl node ls", |nodes| nodes.contains("choosy"));
}

fn job_files(session: &mut Session) {
    session.start_cluster(1, 1);
    session.sandbox.write("job/plot.toml", JOB_WITH_OUTPUTS);
    session.succeed("gridctl job submit job/plot.toml --wait");
    session.replace("TASK", "plot");
    for file in ["loss.png", "out.tar"] {
        session.run("gridctl artifact get");
        assert!(session.sandbox.path(file).is_file(), "{file}");
    }
    session.run("gridctl artifact get");
    assert!(session.sandbox.path("out").is_dir());
}

fn data_sets(session: &mut Session) {
    session.start_cluster(1, 1);
    session.sandbox.write("job/count.py", "import sys; print(open(sys.argv[1]).read().upper())");
    session.sandbox.write("text/train.txt", "a first sentence");
    session.replace("count.py", "job/count.py");
    assert!(session.run("gridctl task run").contains("A FIRST SENTENCE"));
    session.run("gridctl artifact push");
    assert!(session.run("gridctl task run").contains("A FIRST SENTENCE"));
    assert!(session.run("gridctl artifact ls").contains("train.txt"));
    session.run("gridctl artifact share text --with");
    assert!(session.run("gridctl artifact share").contains("vision"));
    session.run("gridctl artifact share text --without");
    session.run("gridctl artifact get");
    assert!(session.sandbox.path("copy/train.txt").is_file());
}

fn recover(session: &mut Session) {
    let endpoints = session.start_cluster(3, 0).endpoints();
    // The survivor has some data.
    session.succeed("gridctl kv put greeting hello");
    session.succeed(&format!("gridctl kv get greeting --endpoints {}", endpoints[2]));
    session.succeed("gridctl dev down");
    session.replace("/var/lib/raftgrid", ".raftgrid-dev/controld-3");
    let dry_run = session.take("gridctl cluster recover");
    let output = session.output(&dry_run);
    assert!(String::from_utf8_lossy(&output.stderr).contains("nothing was changed"), "{output:?}");
    let printed = session.run("gridctl cluster recover");
    assert!(printed.contains("replica 3 is now the only member"), "{printed}");
}

/// Returns a Raft address and a client address.
fn free_addresses() -> [String; 2] {
    let free = ports::choose(2).expect("two ports are free");
    [free[0], free[1]].map(|port| format!("127.0.0.1:{port}"))
}

fn replace_a_replica(session: &mut Session) {
    let state = session.start_cluster(3, 0);
    let peers = state.nodes[0]
        .arguments
        .iter()
        .skip_while(|word| *word != "--peers")
        .nth(1)
        .expect("it has peers");
    let [raft, client] = free_addresses();
    session.spawn(&format!(
        "controld --node-id 4 --join --cluster-name {} --peers {peers} --data-dir new --preset \
         local --raft-addr {raft} --client-addr {client} --http-addr off",
        state.cluster_name
    ));
    // The machine is lost. So it can't be the leader, which the command would refuse.
    session.succeed("gridctl dev kill controld-2");
    session.replace("10.0.0.4:50051", &raft);
    session.replace("10.0.0.4:40051", &client);
    let replace = session.take("gridctl member replace");
    // An election can interrupt it.
    session.repeat_until(&replace, |_| true);
    session.repeat_until("gridctl member ls -o json", |printed| {
        let members: Vec<Value> = serde_json::from_str(printed).expect("a list in JSON");
        let is_voter = |id: u64| {
            members.iter().any(|member| member["node_id"] == id && member["role"] == "voter")
        };
        is_voter(4) && !is_voter(2)
    });
}

/// ml-code/tests/integrations/test_readme_lab.py also runs the training.
fn readme(session: &mut Session) {
    let line = session.up();
    session.join(&line);
    session.run("gridctl user add");
    session.run("gridctl login");
    session.take("gridctl artifact get");
}

fn deploy(session: &mut Session) {
    let line = session.up();
    session.join(&line);
    let for_workers = session.run("gridctl node invite");
    session.start_machine(&for_workers);
    session.run("gridctl status");
    let doctor = session.take("gridctl cluster doctor");
    // It asks each replica only once, with a short timeout.
    session.repeat_until(&doctor, |checks| checks.contains("3 of 3 are healthy"));
    session.run("gridctl user add");
}

/// The workers have the script's packages. The campaign `machines` lets the job bring them.
fn add_a_second_machine(session: &mut Session) {
    session.write_script("docs/tutorial/train-your-own-model.md", "my-model/train.py");
    session.replace("--rounds 300", "--rounds 10");
    let line = session.up();
    session.join(&line);
    assert!(session.run("gridctl status").contains("2 of 2 healthy"));
    session.take("echo scikit-learn");
    session.run("gridctl train");
    let audit = session.run("gridctl job audit");
    assert_eq!((row(&audit, "accepted"), row(&audit, "lost")), ("40", "0"), "{audit}");
}
