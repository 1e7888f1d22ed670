//! Job files: the examples, the document, and every mistake.

use raftgrid_proto::v1::Condition;

use super::*;

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn parsed(text: &str) -> JobFile {
    parse(text, Path::new("/jobs"), &[]).unwrap_or_else(|failure| panic!("{failure}\n{text}"))
}

fn wrong(text: &str) -> String {
    let failure = parse(text, Path::new("/jobs"), &[]).expect_err(text);
    let line = failure.to_string();
    assert!(!line.contains('\n') && line.contains("; try: "), "{line}");
    line
}

fn json_of(data: &[u8]) -> Json {
    serde_json::from_slice(data).expect("JSON")
}

#[test]
fn every_example_is_a_job_with_scripts_that_exist() {
    let folder = checkout().join("ml-code/examples");
    let mut types = Vec::new();
    for entry in std::fs::read_dir(&folder).expect("the checkout has examples").flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|ending| ending == "toml") {
            let file = read(&path, &[]).unwrap_or_else(|failure| panic!("{failure}"));
            assert!(!file.spec.name.is_empty(), "{}", path.display());
            for script in &file.scripts {
                assert!(script.is_file(), "{} names {}", path.display(), script.display());
            }
            types.push(file.spec.field_type.clone());
            types.extend(file.spec.array.as_ref().map(|_| "array".to_owned()));
            types.extend(file.spec.sweep.first().map(|_| "sweep".to_owned()));
            types.extend(file.schedule.map(|_| "schedule".to_owned()));
        }
    }
    for wanted in ["command", "python", "train", "matmul", "dag", "array", "sweep", "schedule"] {
        assert!(types.iter().any(|found| found == wanted), "no example of {wanted} in {types:?}");
    }
}

#[test]
fn the_document_has_every_key_and_no_other() {
    let document = std::fs::read_to_string(checkout().join("docs/reference/job-files.md"))
        .expect("there is one");
    for part in document.split("\n## ").skip(1) {
        let (head, rows) = part.split_once('\n').expect("a section has text");
        let place = match head.trim_matches(['`', '[', ']']) {
            "sweep" => continue, // It has the user's names.
            "The file" => String::new(),
            section => format!("{}.", section.replace("NAME", "a")),
        };
        // The error for an unknown key lists the known ones.
        let failure = parse(&format!("{place}unknown = 0"), Path::new("/jobs"), &[])
            .expect_err(head)
            .to_string();
        let (_, known) =
            failure.split_once("expected ").unwrap_or_else(|| panic!("{head}: {failure}"));
        let (known, _) = known.split_once("; try: ").expect("a hint");
        let mut known: Vec<&str> = known.split('`').skip(1).step_by(2).collect();
        if !place.is_empty() {
            known.pop(); // the section, in "in `task`"
        }
        let mut named: Vec<&str> =
            rows.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
        known.sort_unstable();
        named.sort_unstable();
        assert_eq!(named, known, "docs/reference/job-files.md, {head}");
    }
}

#[test]
fn a_file_says_all_that_a_task_has() {
    let file = parsed(
        r#"
        name = "a"
        type = "command"
        [command]
        argv = ["a", "b"]
        env = { A = "1", B = 2 }
        stdin = "text"
        [task]
        cpus = 1.5
        memory = "2GiB"
        gpus = 1
        slots = 2
        priority = 7
        max_retries = 0
        start_timeout = "30s"
        run_timeout = "90"
        queue_ttl = "2h"
        deadline_unix_ms = 5
        constraints = { region = "eu" }
        env = { C = "3" }
        on_disconnect = "continue"
        preferred_nodes = ["n"]
        outputs = ["loss.png", "out"]
        depends_on = ["x", { task = "y", when = "ended" }]
        "#,
    );
    assert_eq!(
        json_of(&file.spec.task_data),
        json!({"argv": ["a", "b"], "env": {"A": "1", "B": "2"}, "stdin": "text"})
    );
    let task = file.spec.get_task();
    let resources = task.get_resources();
    assert_eq!(
        (resources.cpu_milli, resources.memory_bytes, resources.gpus, resources.slots),
        (1_500, 2 << 30, 1, 2)
    );
    assert_eq!((task.priority, task.max_retries, task.retries_given), (7, 0, true));
    assert_eq!(
        (task.start_timeout_ms, task.run_timeout_ms, task.queue_ttl_ms),
        (30_000, 90_000, 7_200_000)
    );
    assert_eq!((task.constraints[0].key.as_str(), task.env[0].value.as_str()), ("region", "3"));
    assert_eq!(task.depends_on[1].condition, Condition::WHEN_ENDED);
    assert_eq!(task.outputs.to_vec(), ["loss.png", "out"]);
}

#[test]
fn keys_are_given_other_values_from_the_command_line() {
    let text = "name = \"m\"\ntype = \"matmul\"\n[matmul]\nn = 8\n";
    let settings = ["matmul.n=2".to_owned(), "name=other".to_owned(), "task.env.A=b c".to_owned()];
    let file = parse(text, Path::new("/jobs"), &settings).expect("good");
    assert_eq!(
        (file.spec.name.as_str(), file.spec.get_task_data()),
        ("other", &br#"{"n":2,"seed":0}"#[..])
    );
    assert_eq!(file.spec.get_task().env[0].value, "b c");
    for (setting, part) in
        [("matmul", "no `=`"), ("=3", "no key"), ("name.x=3", "`name` is not a section")]
    {
        let failure = parse(text, Path::new("/jobs"), &[setting.to_owned()]).expect_err(setting);
        assert!(failure.to_string().contains(part), "{failure}");
    }
}

#[test]
fn scripts_are_found_beside_the_file_and_travel_from_one_folder() {
    let file = parsed(
        "name = \"a\"\ntype = \"python\"\npython.script = \"code/a.py\"\npython.config.lr = 0.1\n",
    );
    assert_eq!(file.scripts, [PathBuf::from("/jobs/code/a.py")]);
    assert_eq!(json_of(&file.spec.task_data), json!({"script": "a.py", "config": {"lr": 0.1}}));
    let line = wrong(
        "type = \"dag\"\n[dag.a]\ntype=\"python\"\npython.script=\"a.py\"\n[dag.b]\n\
         type=\"python\"\npython.script=\"x/b.py\"\n",
    );
    assert!(line.contains("dag.b.python.script is in another folder"), "{line}");
}

#[test]
fn a_dag_and_a_sweep_keep_their_shape() {
    let file = parsed(
        "name = \"d\"\ntype = \"dag\"\n[dag.a]\ntype = \"command\"\ncommand.argv = [\"true\"]\n\
         [dag.b]\ntype = \"command\"\ncommand.argv = [\"false\"]\ntask.gpus = 1\ndepends_on = [{ \
         task = \"a\", when = \"failed\" }]\n",
    );
    let dag = file.spec.get_dag();
    assert_eq!((dag.len(), dag[1].depends_on[0].name.as_str()), (2, "a"));
    assert_eq!(
        (dag[1].depends_on[0].condition, dag[1].get_spec().get_resources().gpus),
        (Condition::WHEN_FAILED, 1)
    );
    assert!(dag[0].spec.is_none(), "it takes the job's");
    let text = "name = \"s\"\ntype = \"command\"\ncommand.argv = [\"a\"]\n[sweep]\nb = [1, \
                \"x\"]\n[array]\nmax_parallel = 3\n";
    let file = parsed(text);
    assert_eq!(file.spec.sweep[0].values.to_vec(), ["1", "\"x\""]);
    assert_eq!((file.spec.get_array().count, file.spec.get_array().max_parallel), (0, 3));
}

#[test]
fn each_mistake_is_one_line_that_names_its_place() {
    let command = "type = \"command\"\ncommand.argv = [\"a\"]\n";
    assert_errors(&[
        ("name = \"a\"\n".to_owned(), "missing field `type`"),
        ("type = \"comand\"\n".to_owned(), "type is `comand`; try: one of command, python"),
        ("type = ".to_owned(), "line 1"),
        (format!("{command}nam = \"a\"\n"), "unknown field `nam`, expected one of `name`, `type`"),
        (
            format!("{command}task.memroy = 3\n"),
            "unknown field `memroy`, expected one of `cpus`, `memory`",
        ),
        (format!("{command}task.gpus = -1\n"), "integer `-1`, expected u32 in `task.gpus`"),
        (
            format!("{command}task.cpus = -0.5\n"),
            "expected a number of cores, found -0.5 in `task.cpus`",
        ),
        (format!("{command}task.cpus = nan\n"), "found NaN in `task.cpus`"),
        (
            format!("{command}task.memory = \"-1GiB\"\n"),
            "invalid size \"-1GiB\" (example: 512MiB) in `task.memory`",
        ),
        (
            format!("{command}task.run_timeout = -1\n"),
            "invalid duration \"-1\" (example: 90s) in `task.run_timeout`",
        ),
        (format!("{command}task.run_timeout = [3]\n"), "found array in `task.run_timeout`"),
        (format!("{command}task.run_timeout = \"soon\"\n"), "invalid duration \"soon\""),
        (
            format!("{command}task.depends_on = [{{task = \"a\", when = \"never\"}}]\n"),
            "expected \"TASK\" or { task = \"TASK\", when = \"completed, failed or ended\" }",
        ),
        (format!("{command}task.depends_on = [3]\n"), "in `task.depends_on`"),
        (format!("{command}name = 3\n"), "integer `3`, expected a string in `name`"),
        (
            format!("{command}[python]\nscript = \"a.py\"\n"),
            "python is not for a job of type command",
        ),
        (format!("{command}[sweep]\nlr = 3\n"), "expected a sequence in `sweep.lr`"),
        (format!("{command}[sweep]\nlr = [nan]\n"), "JSON can't contain NaN in `sweep.lr`"),
        (
            format!("{command}[schedule]\ncronn = \"* * * * *\"\n"),
            "unknown field `cronn`, expected one of `cron`",
        ),
        (
            format!("{command}[schedule]\ntime_zone = \"UTC\"\n"),
            "missing field `cron` in `schedule`",
        ),
        (
            format!("{command}[schedule]\ncron = \"* * * * *\"\noverlap = \"never\"\n"),
            "unknown variant `never`",
        ),
    ]);
}

#[test]
fn each_type_names_the_keys_that_it_lacks() {
    assert_errors(&[
        ("type = \"command\"\n".to_owned(), "command is missing; try: a section [command]"),
        ("type = \"command\"\ncommand.argv = []\n".to_owned(), "command.argv is empty"),
        (
            "type = \"python\"\npython.script = \"a\"\npython.code = \"b\"\n".to_owned(),
            "either script or code",
        ),
        (
            "type = \"train\"\ntrain.script = \"a\"\n".to_owned(),
            "missing field `shards` in `train`",
        ),
        ("type = \"matmul\"\nmatmul.seed = 3\n".to_owned(), "missing field `n` in `matmul`"),
        ("type = \"dag\"\n".to_owned(), "dag is missing"),
        (
            "type = \"dag\"\n[dag.a]\ncommand.argv = [\"a\"]\n".to_owned(),
            "missing field `type` in `dag.a`",
        ),
        (
            "type = \"dag\"\n[dag.a]\ntype=\"command\"\ncommand.argvv = [\"a\"]\n".to_owned(),
            "unknown field `argvv`, expected one of `argv`",
        ),
    ]);
}

/// Each case has a job file and a part of its error.
fn assert_errors(cases: &[(String, &str)]) {
    for (text, part) in cases {
        let line = wrong(text);
        assert!(line.contains(part), "{line}\nis not about\n{part}");
    }
}

#[test]
fn ten_mebibytes_of_data_are_refused_before_anything_is_sent() {
    let text = format!("type = \"python\"\npython.code = \"{}\"\n", "#".repeat(10 << 20));
    let line = wrong(&text);
    assert!(line.contains("more than 128 KiB") && line.contains("gridctl artifact push"), "{line}");
}

#[test]
fn variables_from_the_command_line_arrive_as_typed() {
    let text = "type = \"command\"\ncommand.argv = [\"a\"]\n";
    for value in ["3.10", "0x10", "1_000", "+1", "1e3", "2024-01-02", "[1, 2]", "1 # one", ""] {
        let settings = [format!("task.env.V={value}"), format!("command.env.V={value}")];
        let file = parse(text, Path::new("/jobs"), &settings).expect(value);
        assert_eq!(file.spec.get_task().env[0].value, value);
        assert_eq!(json_of(&file.spec.task_data)["env"]["V"], value);
    }
}

#[test]
fn the_project_file_of_the_folder_counts_unless_the_task_says_otherwise() {
    let folder = tempfile::tempdir().expect("a folder");
    let write =
        |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("written");
    let file_of = |more: &str| {
        let file =
            parse(&format!("type = 'python'\npython.script = 'a.py'\n{more}"), folder.path(), &[])
                .expect(more);
        file.spec.get_task().requirements_file.clone()
    };
    write("pyproject.toml", "[tool.ruff]");
    assert_eq!(file_of(""), "");
    write("pyproject.toml", "project.dependencies = ['numpy']");
    assert_eq!(file_of(""), "pyproject.toml");
    write("uv.lock", "");
    assert_eq!(file_of("task.cpus = 1"), "uv.lock");
    assert_eq!(file_of("task.requirements = 'mine.txt'"), "mine.txt");
    for more in ["task.requirements = []", "task.requirements = ['numpy']", "task.image = 'debian'"]
    {
        assert_eq!(file_of(more), "", "{more}");
    }
}

#[test]
fn inputs_are_paths_beside_the_file_or_artifacts_of_the_same_run() {
    let file = parsed(
        r#"
        name = "a"
        type = "dag"
        dag.one = { type = "command", command.argv = ["true"] }
        [dag.two]
        type = "command"
        command.argv = ["true"]
        command.inputs = { data = "./data", own = "a/one/outputs/x", other = "b/one/outputs/x" }
        "#,
    );
    let wanted = json!({"data": "/jobs/data", "own": "one/outputs/x", "other": "b/one/outputs/x"});
    assert_eq!(json_of(&file.spec.dag[1].task_data)["inputs"], wanted);
    assert_eq!(inputs::local_paths(&file.spec), [Path::new("/jobs/data")]);
}

#[test]
fn a_small_file_cannot_make_much_work() {
    let step = |number| format!("dag.s{number} = {{ type = 'python', python.script = 'a.py' }}\n");
    let steps: String = (0..=DAG_TASKS_MAX).map(step).collect();
    assert!(wrong(&format!("type = 'dag'\n{steps}")).contains("tasks, more than"));
    let long = format!("type = 'python'\npython.script = 'a.py'\nfolder = '{}'", "x".repeat(5_000));
    assert!(wrong(&long).contains("a path has more than"));
    let deep = format!("{}b=1", "a.".repeat(100_000));
    assert!(parse("", Path::new("/jobs"), &[deep]).is_err());
}

const PYTHON: &str = "type = 'python'\npython.code = ''\n";

#[test]
fn no_file_or_setting_is_nested_deeply_enough_to_end_a_thread() {
    let key = vec!["a"; 40].join(".");
    let nested = |levels| format!("{}1{}", format!("{{{key}=").repeat(levels), "}".repeat(levels));
    let line = wrong(&format!("{PYTHON}python.config = {}", nested(40)));
    assert!(line.starts_with("line 3: ") && line.contains("levels deep"), "{line}");
    for setting in [format!("python.config={}", nested(40)), format!("{key}={}", nested(1))] {
        let error = parse(PYTHON, Path::new("/jobs"), &[setting]).expect_err("too deep");
        assert!(error.cause.contains("levels deep") && error.cause.len() < 300, "{error}");
    }
}

#[test]
fn a_setting_has_the_type_that_people_mean_or_is_refused() {
    let config = |value: &str| {
        parse(PYTHON, Path::new("/jobs"), &[format!("python.config.x={value}")])
            .map(|file| json_of(&file.spec.task_data)["config"]["x"].clone())
    };
    for (value, wanted) in [
        ("False", json!(false)),
        ("TRUE", json!(true)),
        (".5", json!(0.5)),
        ("-1.e-3", json!(-0.001)),
        ("[1, 0.5]", json!([1, 0.5])),
        ("none", json!("none")),
        ("\"None\"", json!("None")),
        ("1#2", json!("1#2")),
        ("12:30", json!("12:30")),
        ("1.2.3", json!("1.2.3")),
        ("007", json!("007")),
    ] {
        assert_eq!(config(value).expect(value), wanted);
    }
    for value in ["None", "null", "[True, False]", "(0.9, 0.99)", "{'a': 1}", "[a,b]"] {
        assert!(config(value).expect_err(value).cause.contains("python.config.x"));
    }
}

#[test]
fn numbers_in_the_place_of_text_stay_as_they_are_written() {
    let file = parsed(
        "type = 'torchrun'\ntask.env = { V = 3.10, U = 0o22 }\ntask.run_timeout = 12:00:00\n\
         [torchrun]\nscript = 'a.py'\nnnodes = 2\nargs = ['--lr', 0.10, 1e-3, 7]",
    );
    let task = file.spec.get_task();
    assert_eq!([&task.env[0].value, &task.env[1].value], ["0o22", "3.10"]);
    assert_eq!(task.run_timeout_ms, 43_200_000);
    let data = json_of(&file.spec.task_data);
    assert_eq!(data["args"], json!(["--lr", "0.10", "1e-3", "7"]));
    assert_eq!(data["nnodes"], "2");
    let settings = ["dag.a.command.argv=['python', 3.10]".to_owned()];
    let file = parse("type = 'dag'\ndag.a.type = 'command'", Path::new("/"), &settings);
    let step = &file.expect("valid").spec.dag[0];
    assert_eq!(json_of(&step.task_data)["argv"], json!(["python", "3.10"]));
}
