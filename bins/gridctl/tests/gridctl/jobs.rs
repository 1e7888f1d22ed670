//! `gridctl job` and `gridctl schedule` with the real binaries: a product by blocks under kills,
//! graphs, arrays, schedules, and bad input.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Stdio;

use serde_json::Value;

use crate::harness::{Dev, checkout, wait_for};

impl Dev {
    fn job(&self, name: &str) -> Value {
        self.json(&["job", "describe", name])
    }
}

fn ended(job: &Value, prefix: &str) -> usize {
    let tasks = job["tasks"].as_array().expect("a list");
    let ended = |task: &&Value| {
        task["status"] == "completed"
            && task["task"].as_str().is_some_and(|id| id.starts_with(prefix))
    };
    tasks.iter().filter(ended).count()
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_product_by_blocks_is_numpys_although_a_worker_and_the_leader_are_killed() {
    let dev = Dev::up(3, 3);
    let example = checkout().join("ml-code/examples/block_product.toml").display().to_string();
    dev.ok(&["job", "submit", &example, "--set", "dag.split.python.config.n=321"]);
    wait_for("the factors", || ended(&dev.job("blocks"), "blocks/split") == 1);
    // Both stay dead, so the blocks of that worker must be read from replicas.
    dev.ok(&["dev", "kill", "worker-1"]);
    dev.ok(&["dev", "kill", "leader"]);
    dev.ok(&["job", "wait", "blocks", "--timeout", "120s"]);
    let job = dev.job("blocks");
    assert_eq!(job["phase"], "completed", "{job}");
    assert_eq!(job["result"], serde_json::json!({"equal": true, "shape": [321, 321]}), "{job}");
    assert_eq!(ended(&job, "blocks/"), 6);
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn graphs_arrays_and_schedules_run_to_their_ends() {
    let dev = Dev::up(1, 1);
    run_graph(&dev);
    run_array(&dev);
    run_sweeps(&dev);
    run_schedules(&dev);
    dev.check_transcript("failed_array");
}

fn example(name: &str) -> String {
    checkout().join("ml-code/examples").join(name).display().to_string()
}

fn run_graph(dev: &Dev) {
    dev.ok(&["job", "submit", &example("dag.toml"), "--wait"]);
    let release = dev.job("release");
    let phase = |job: &Value, id: &str| {
        let tasks = job["tasks"].as_array().expect("a list");
        tasks
            .iter()
            .find(|task| task["task"] == id)
            .map(|task| task["phase"].clone())
            .unwrap_or_default()
    };
    assert_eq!(release["phase"], "completed", "{release}");
    assert_eq!(phase(&release, "release/undo"), "dependency_failed");
    assert_eq!(phase(&release, "release/clean"), "completed");
}

fn run_array(dev: &Dev) {
    // Each element prints its index. Element 3 fails until the file `flag` exists.
    dev.write(
        "array.toml",
        "name = \"array\"\ntype = \"command\"\ntask.max_retries = 0\ncommand.argv = [\"sh\", \
         \"-c\", \"echo $RAFTGRID_ARRAY_INDEX/$RAFTGRID_ARRAY_COUNT; test $RAFTGRID_ARRAY_INDEX \
         != 3 -o -e flag\"]\narray = { count = 9, max_parallel = 4 }\n",
    );
    let flag = dev.folder.path().join("flag").display().to_string();
    let text =
        std::fs::read_to_string(dev.folder.path().join("array.toml")).expect("it was written");
    dev.write("array.toml", text.replace("-e flag", &format!("-e {flag}")));
    dev.show("job submit array.toml --wait");
    let elements = dev.job("array")["elements"].clone();
    assert_eq!(
        (&elements["completed"], &elements["failed"], &elements["count"]),
        (&8.into(), &1.into(), &9.into())
    );
    assert_eq!(dev.json(&["task", "describe", "array/8"])["result"]["stdout_tail"], "8/9\n");
    dev.write("flag", "");
    dev.ok(&["job", "retry", "array"]);
    dev.ok(&["job", "wait", "array"]);
    assert_eq!(dev.job("array")["elements"]["completed"], 9);
    assert!(
        dev.ok(&["job", "logs", "array"]).contains("array/8 | 8/9\n"),
        "the logs of a finished array"
    );
}

fn run_sweeps(dev: &Dev) {
    // A sweep's values are in the environment and in a script's configuration.
    dev.write(
        "sweep.toml",
        "name = \"sweep\"\ntype = \"python\"\n[python]\nconfig = { base = 1 }\ncode = \"import \
         os, raftgrid; job = raftgrid.init(); job.result({'c': job.config, 'e': \
         os.environ['RAFTGRID_PARAM_LR']})\"\n[sweep]\nlr = [0.5, 0.25]\n",
    );
    dev.ok(&["job", "submit", "sweep.toml", "--wait"]);
    let second = dev.json(&["task", "describe", "sweep/1"]);
    assert_eq!(second["result"]["c"], serde_json::json!({"base": 1, "lr": 0.25}), "{second}");
    assert_eq!(second["result"]["e"], "0.25");
}

#[test]
#[ignore = "is slow; the campaign `frameworks` runs it"]
fn campaign_the_example_of_a_sweep_learns() {
    let dev = Dev::up(1, 1);
    dev.ok(&["job", "submit", &example("sweep_digits.toml"), "--wait"]);
    // The last name changes fastest.
    let last = dev.json(&["task", "describe", "sweep-digits/11"])["result"].clone();
    assert_eq!((&last["decay"], &last["learning_rate"]), (&0.01.into(), &2.0.into()), "{last}");
    assert!(last["held_out_accuracy"].as_f64().is_some_and(|share| share > 0.8), "{last}");
}

fn run_schedules(dev: &Dev) {
    dev.ok(&["job", "submit", &example("schedule.toml")]);
    assert!(
        dev.json(&["schedule", "describe", "nightly"])["next_tick_ms"]
            .as_u64()
            .is_some_and(|at| at > 0)
    );
    let run =
        dev.json(&["schedule", "trigger", "nightly"])["run"].as_str().expect("a name").to_owned();
    dev.ok(&["job", "wait", &run]);
    assert_eq!(dev.json(&["schedule", "pause", "nightly"])["paused"], true);
    assert_eq!(dev.json(&["schedule", "resume", "nightly"])["paused"], false);
    // This schedule starts a job every minute.
    dev.ok(&[
        "job",
        "submit",
        &example("schedule.toml"),
        "--name",
        "minutely",
        "--set",
        "schedule.cron='* * * * *'",
    ]);
    wait_for("a tick", || {
        dev.json(&["schedule", "describe", "minutely"])["fired"]
            .as_u64()
            .is_some_and(|fired| fired > 0)
    });
    dev.ok(&["schedule", "rm", "minutely"]);
    assert_eq!(dev.json(&["schedule", "ls"]).as_array().map(Vec::len), Some(1));
}

#[test]
fn a_million_elements_are_one_submission_and_bad_input_is_one_line() {
    let dev = Dev::up(1, 1);
    let words = [
        "job", "submit", "--name", "million", "--type", "command", "--array", "1000000", "--",
        "true",
    ];
    dev.ok(&words);
    wait_for("a window of tasks", || {
        dev.job("million")["elements"]["completed"].as_u64().is_some_and(|done| done > 3)
    });
    dev.ok(&["job", "cancel", "million"]);
    let million = dev.job("million");
    assert_eq!(
        (&million["phase"], &million["elements"]["count"]),
        (&"cancelled".into(), &1_000_000.into())
    );

    for text in [
        "name = \"b\"\ntype = \"command\"\ncommand.argv = [\"true\"]\nprioritty = 3\n",
        "name = \"../b\"\ntype = \"command\"\ncommand.argv = [\"true\"]\n",
        "name = \"b\"\ntype = \"command\"\ncommand.argv = [\"true\"]\ntask.gpus = -1\n",
        "name = \"b\"\ntype = \"command\"\ncommand.argv = [\"true\"]\ntask.gpus = 4000000000\n",
        "name = \"b\"\ntype = \"command\"\ncommand.argv = [\"true\"]\narray.count = 1000001\n",
        "name = \"b\"\ntype = \"command\"\ncommand.argv = [\"true\"]\ntask.depends_on = \
         [\"unknown\"]\n",
        "name = \"b\"\ntype = \"dag\"\n[dag.x]\ntype = \"command\"\ncommand.argv = [\"a\"]\n\
         depends_on = [\"y\"]\n[dag.y]\ntype = \"command\"\ncommand.argv = [\"a\"]\ndepends_on = \
         [\"x\"]\n",
        "name = \"b\"\ntype = \"python\"\npython.script = \"../../nowhere.py\"\n",
    ] {
        dev.write("bad.toml", text);
        dev.show("job submit bad.toml");
        assert!(!dev.run("job describe b").status.success(), "the refused job exists: {text}");
    }
    let large =
        format!("name = \"b\"\ntype = \"python\"\npython.code = \"{}\"\n", "#".repeat(10 << 20));
    dev.write("bad.toml", &large);
    dev.show(&["job", "submit", "bad.toml"]);
    for (line, zone) in [("soon", "UTC"), ("0 0 31 2 *", "UTC"), ("* * * * *", "Europe/Wien")] {
        let text = format!(
            "name = \"s\"\ntype = \"command\"\ncommand.argv = [\"true\"]\n[schedule]\ncron = \
             \"{line}\"\ntime_zone = \"{zone}\"\n"
        );
        dev.write("bad.toml", &text);
        dev.show(&["job", "submit", "bad.toml"]);
    }
    assert_eq!(dev.json(&["schedule", "ls"]).as_array().map(Vec::len), Some(0));
    dev.check_transcript("bad_job_files");
}

#[test]
fn each_attempt_has_its_log() {
    let dev = Dev::up(1, 1);
    let mark = dev.folder.path().join("mark").display().to_string();
    let script = "if [ -e \"$0\" ]; then echo second; else touch \"$0\"; echo first; exit 1; fi";
    dev.ok(&["task", "run", "--id", "t", "--max-retries", "1", "--", "sh", "-c", script, &mark]);
    assert_eq!(dev.ok(&["task", "logs", "t", "--attempt", "1"]), "first\n");
    dev.show("task logs t --attempt 2");
    dev.show(&["task", "logs", "t", "--attempt", "3"]);
    dev.check_transcript("attempt_logs");
}

#[test]
fn commands_that_wait_say_why() {
    let dev = Dev::up(1, 1);
    let commands = [
        ("task", "a", "run --id a --gpus 64 -- true"),
        ("task", "b", r#"run --id b --gpus 64 --type command --data {"argv":["true"]}"#),
        ("job", "c", "submit --name c --wait --type command --set task.gpus=64 -- true"),
    ];
    let children = commands.map(|(noun, id, words)| {
        let errors = std::fs::File::create(dev.folder.path().join(id)).expect("writable");
        (
            noun,
            id,
            dev.command(&format!("{noun} {words}")).stdout(Stdio::null()).stderr(errors).spawn(),
        )
    });
    for (noun, id, child) in children {
        let said = || {
            std::fs::read_to_string(dev.folder.path().join(id))
                .expect("it was created")
                .to_lowercase()
        };
        wait_for("the reason", || said().contains("gpu"));
        dev.ok(&[noun, "cancel", id]);
        assert!(!child.expect("it starts").wait().expect("it ends").success());
    }
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn why_names_the_round_and_the_shard_of_a_trainer() {
    let dev = Dev::up(1, 1);
    write_train_job(&dev, "time.sleep(600)");
    dev.ok(&["job", "submit", "train.toml"]);
    wait_for("the round", || {
        let why = String::from_utf8_lossy(&dev.run(&["task", "describe", "one/trainer-0"]).stdout)
            .into_owned();
        why.contains("round 1/3") && why.contains("shard 0 from one/trainer-0")
    });
    let names_them =
        |text: &str| text.contains("round 1/3") && text.contains("shard 0 from one/trainer-0");
    wait_for("the reason in job describe", || names_them(&dev.ok(&["job", "describe", "one"])));
    let errors = dev.folder.path().join("errors");
    let mut watch = dev
        .command("job watch one")
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&errors).expect("writable"))
        .spawn()
        .expect("it starts");
    wait_for("the reason in job watch", || {
        names_them(&std::fs::read_to_string(&errors).expect("it was created"))
    });
    dev.ok(&["job", "cancel", "one"]);
    assert!(!watch.wait().expect("it ends").success());
}

/// Writes `train.toml`: the job `one` with one shard. `step` is the line of Python for each step.
fn write_train_job(dev: &Dev, step: &str) {
    std::fs::create_dir(dev.folder.path().join("code")).expect("writable");
    let script = format!(
        "import time, numpy as np, raftgrid\njob = raftgrid.init()\nparams = dict(w=np.ones(2, \
         np.float32))\njob.init_model(params, optimizer=raftgrid.SGD(lr=0.5))\nfor step in \
         job.rounds():\n    step.load(params)\n    {step}\n"
    );
    dev.write("code/train.py", &script);
    let train = "script = \"code/train.py\"\nshards = 1\ntrainers = 1\nrounds = 3\n";
    dev.write("train.toml", format!("name = \"one\"\ntype = \"train\"\n[train]\n{train}"));
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_shard_that_skips_adds_nothing_to_the_model() {
    let dev = Dev::up(1, 1);
    write_train_job(&dev, "step.skip() if step.shard else step.push(params, weight=4)");
    dev.ok(&["job", "submit", "train.toml", "--wait"]);
    dev.ok(&[
        "job",
        "submit",
        "train.toml",
        "--wait",
        "--set",
        "name=two",
        "--set",
        "train.shards=2",
    ]);
    let model = |name: &str| dev.job(name)["model_sha256"].as_str().expect("a digest").to_owned();
    assert_eq!(model("one"), model("two"));
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_job_with_a_large_result_runs_again_and_is_removed() {
    let dev = Dev::up(1, 1);
    let code = "import raftgrid; raftgrid.init().result(dict(text='x' * 102400))";
    dev.write(
        "large.toml",
        format!("name = \"large\"\ntype = \"python\"\npython.code = \"{code}\"\n"),
    );
    dev.ok(&["job", "submit", "large.toml", "--wait"]);
    let task = dev.job("large")["tasks"][0]["task"].as_str().expect("an id").to_owned();
    for words in [
        ["job", "wait", "large"],
        ["job", "describe", "large"],
        ["task", "describe", task.as_str()],
    ] {
        let text = dev.ok(&words);
        assert!(text.len() < 10_000 && text.contains("(-o json shows all)"), "{words:?}: {text}");
    }
    dev.ok(&["job", "rerun", "large", "--wait"]);
    dev.ok(&["job", "rm", "large"]);
    assert!(!dev.run(&["job", "describe", "large"]).status.success());
    assert_eq!(dev.job("large-2")["result"]["text"].as_str().map(str::len), Some(102_400));
}

#[test]
fn a_failed_job_is_not_submitted_again_but_can_be_rerun() {
    let dev = Dev::up(1, 1);
    let argv = format!("['test', '-e', '{}']", dev.folder.path().join("repaired").display());
    dev.write("job.toml", format!("name = 'once'\ntype = 'command'\ncommand.argv = {argv}\n"));
    let submit = ["job", "submit", "job.toml", "--set", "task.max_retries=0", "--wait"];
    assert!(!dev.run(&submit).status.success());
    dev.write("repaired", "");
    dev.show("job submit job.toml --set task.max_retries=0");
    dev.ok(&["job", "rerun", "once", "--wait"]);
    dev.check_transcript("failed_job");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn a_paused_job_is_not_submitted_again() {
    let dev = Dev::up(1, 1);
    write_train_job(&dev, "time.sleep(600)");
    let submit = ["train", "code/train.py", "--name", "one", "--shards", "1", "--trainers", "1"];
    let submit = [&submit[..], &["--rounds", "3", "--round-deadline", "500ms"]].concat();
    // A new cluster refuses deadlines until it has raised its cluster version.
    wait_for("the job", || {
        dev.run(&submit).status.success() || dev.run(&["job", "describe", "one"]).status.success()
    });
    wait_for("the pause", || dev.job("one")["phase"] == "paused");
    dev.show(&submit);
    dev.ok(&["job", "cancel", "one"]);
    dev.check_transcript("paused_job");
}

#[test]
fn a_script_finds_its_folder_and_its_variables_as_the_user_has_them() {
    let dev = Dev::up(1, 1);
    let project = dev.folder.path().join("project");
    for folder in ["src", "empty"] {
        std::fs::create_dir_all(project.join(folder)).expect("writable");
    }
    for file in ["outside.csv", "project/tool", "project/huge.bin"] {
        dev.write(file, "rows");
    }
    dev.write("project/.raftgridignore", "*.bin\n");
    std::fs::set_permissions(project.join("tool"), std::fs::Permissions::from_mode(0o755))
        .expect("ours");
    symlink("../outside.csv", project.join("linked.csv")).expect("writable");
    symlink("nowhere", project.join("dangling")).expect("writable");
    let script = "\
import os
assert open('linked.csv').read() == 'rows'
assert os.listdir('empty') == []
assert os.stat('tool').st_mode & 0o100 and not os.stat('linked.csv').st_mode & 0o100
assert not os.path.exists('huge.bin')
assert os.environ['V'] == '3.10'
";
    dev.write("project/src/check.py", script);
    dev.write(
        "project/job.toml",
        "name = 'check'\ntype = 'python'\nfolder = '.'\npython.script = 'src/check.py'\n",
    );
    dev.show("job submit project/job.toml --set task.env.V=3.10");
    dev.ok("job wait check");
    dev.check_transcript("script_folder");
}

/// A job file that needs the artifact `table`.
const NEEDS_TABLE: &str =
    "name = 'j'\ntype = 'python'\npython = { code = '1', inputs = { t = 'table' } }\n";

#[test]
fn an_input_must_exist_unless_it_can_appear_later() {
    let dev = Dev::up(1, 0);
    let step = "type = 'python'\npython = { code = '1', inputs = { t = 'table' } }\n";
    let dag = format!(
        "name = 'j'\ntype = 'dag'\n[dag.a]\ntype = 'command'\ncommand.argv = ['true']\n[dag.b]\n\
         {step}"
    );
    for text in [NEEDS_TABLE, dag.as_str()] {
        dev.write("job.toml", text);
        dev.show(&["job", "submit", "job.toml"]);
    }
    let task = [
        "task",
        "run",
        "-d",
        "--type",
        "python",
        "--data",
        r#"{"code":"1","inputs":{"t":"table"}}"#,
    ];
    dev.show(&task);

    dev.write("dag.toml", format!("{dag}depends_on = ['a']\n"));
    dev.ok(&["job", "submit", "dag.toml", "--name", "graph"]);
    dev.write("job.toml", format!("{NEEDS_TABLE}task.depends_on = ['graph/a']\n"));
    dev.ok(&["job", "submit", "job.toml", "--name", "later"]);
    dev.write("job.toml", format!("{NEEDS_TABLE}schedule.cron = '0 0 1 1 *'\n"));
    dev.ok(&["job", "submit", "job.toml"]);

    dev.write("job.toml", NEEDS_TABLE);
    dev.ok(&["artifact", "push", "job.toml", "table"]);
    dev.ok(&["job", "submit", "job.toml"]);
    dev.ok(&["job", "cancel", "j"]);
    dev.ok(&["artifact", "rm", "table"]);
    dev.show("job submit job.toml --exist-ok");
    dev.show(&["job", "rerun", "j"]);
    dev.check_transcript("missing_inputs");
}

#[test]
fn only_training_jobs_have_an_audit() {
    let dev = Dev::up(1, 0);
    dev.ok("job submit --name probe --type command -- true");
    dev.show(&["job", "audit", "probe"]);
    dev.check_transcript("no_audit");
}

#[test]
fn a_refused_deletion_names_the_command_that_helps() {
    let dev = Dev::up(1, 0);
    dev.write("job.toml", NEEDS_TABLE);
    dev.write("schedule.toml", format!("{NEEDS_TABLE}schedule.cron = '0 0 1 1 *'\n"));
    dev.ok(&["artifact", "push", "job.toml", "table"]);
    let task = r#"task run -d --id t --type python --data {"code":"1","inputs":{"t":"table"}}"#;
    for (begin, end) in [
        ("job submit job.toml", "job cancel j"),
        (task, "task cancel t"),
        ("job submit schedule.toml --name s", "schedule rm s"),
    ] {
        dev.ok(&begin.split(' ').collect::<Vec<_>>());
        dev.show(&["artifact", "rm", "table"]);
        dev.ok(&end.split(' ').collect::<Vec<_>>());
    }
    dev.ok(&["artifact", "push", "schedule.toml", "table"]);
    dev.show(&["artifact", "rm", "table"]);
    dev.ok(&["artifact", "rm", "table", "--all"]);
    dev.check_transcript("refused_deletions");
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn lists_show_the_newest_jobs_why_they_wait_and_the_results_of_a_sweep() {
    let dev = Dev::up(1, 1);
    dev.write(
        "score.py",
        "import raftgrid\njob = raftgrid.init()\nprint('one\\ntwo\\nthree')\n\
                           job.result({'score': 100 / job.config['size']})\n",
    );
    dev.write(
        "sweep.toml",
        "name = 'sizes'\ntype = 'python'\npython.script = 'score.py'\n\
                             task.max_retries = 0\nsweep.size = [1, 0, 50, 10]\n",
    );
    dev.run("job submit sweep.toml --wait");
    dev.write(
        "large.toml",
        "name = 'large'\ntype = 'command'\ncommand.argv = ['true']\ntask.gpus = 64\n",
    );
    dev.ok("job submit large.toml");
    let column = |line: &str, key: &str| -> Vec<String> {
        dev.json(line)
            .as_array()
            .expect("a list")
            .iter()
            .map(|row| row[key].as_str().expect("a text").to_owned())
            .collect()
    };
    assert_eq!(column("job ls", "job"), ["large", "sizes"]);
    assert_eq!(column("job ls --limit 1", "phase"), ["waiting"]);
    assert_eq!(
        column("job ls --phase waiting", "reason"),
        ["no node of this cluster can ever run it"]
    );
    assert_eq!(column("job ls SIZ --limit 1", "job"), ["sizes"]);
    assert!(column("job ls --owner unknown", "job").is_empty());
    assert_eq!(
        column("job results sizes --sort score", "element"),
        ["sizes/2", "sizes/3", "sizes/0", "sizes/1"]
    );
    assert_eq!(
        column("job results sizes --sort score --descending", "element"),
        ["sizes/0", "sizes/3", "sizes/2", "sizes/1"]
    );
    let table = dev.ok("job results sizes");
    assert_eq!(
        table.lines().nth(3).map(|line| line.split_whitespace().collect()),
        Some(vec!["sizes/2", "completed", "50", "2.0"]),
        "{table}"
    );
    assert!(
        String::from_utf8_lossy(&dev.run("job results sizes --sort loss").stderr)
            .contains("one of size, score")
    );
    let tails = dev.ok("job logs sizes --tail 1");
    assert!(tails.lines().count() == 4 && tails.contains("sizes/2 | three"), "{tails}");

    check_why_a_sweep_of_trainings_waits(&dev);
}

fn check_why_a_sweep_of_trainings_waits(dev: &Dev) {
    dev.write(
        "trainings.toml",
        "name = 'trainings'\ntype = 'train'\ntask.gpus = 1\nsweep.size = [1, 2]\n\
        train = { script = 'score.py', shards = 1, trainers = 1, rounds = 1 }\n",
    );
    let warning =
        String::from_utf8_lossy(&dev.run("job submit trainings.toml").stderr).into_owned();
    assert!(warning.contains("can ever run it") && !warning.contains("type training"), "{warning}");
    wait_for("its trainers wait", || {
        dev.job("trainings")["waits"]
            .as_str()
            .is_some_and(|why| why.contains("trainings/0/trainer-0"))
    });
    assert_eq!(dev.job("trainings")["elements"]["waiting"], 2);
}
