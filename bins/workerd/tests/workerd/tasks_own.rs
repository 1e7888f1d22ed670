//! What belongs to a single attempt: GPUs, limits, a virtual environment and a stored log. With
//! real processes.

use std::path::Path;

use crate::bench::*;
use crate::harness::*;
use raftgrid_proto::v1::{GangPlace, Task};
use raftgrid_worker::TaskUser;
use raftgrid_worker::executor::{StopReason, StopSignal};
use raftgrid_worker::host::Host;
use raftgrid_worker::machine::gpus::simulated;

/// The cluster gives the task so many of three cards.
fn with_gpus(mut task: Task, gpus: u64) -> Task {
    let first = if gpus == 1 { 0 } else { task.lease_epoch };
    task.gpu_ids = (first..first + gpus).map(|number| (number % 3).to_string()).collect();
    task
}

#[test]
fn tasks_that_run_at_once_never_see_the_same_gpu() {
    let mut bench = bench_with(|config| config.gpus = simulated(3, "simulated", 0).expect("a few"));
    let seen = bench.folder.path().join("seen");
    std::fs::create_dir(&seen).expect("writable");
    // Each task holds a folder per GPU while it runs. mkdir fails if another task holds it.
    let line = format!(
        "cd {} && for g in $(echo $CUDA_VISIBLE_DEVICES | tr , ' '); do mkdir $g || exit 9; \
         done; sleep 0.05; for g in $(echo $CUDA_VISIBLE_DEVICES | tr , ' '); do rmdir $g; echo \
         $g; done",
        seen.display()
    );
    let tasks = 12;
    for epoch in 1..=tasks {
        bench.launch(with_gpus(shell(epoch, &line), 1 + epoch % 2));
    }
    let mut used = std::collections::BTreeSet::new();
    for _ in 0..tasks {
        let exit = bench.exit();
        assert_eq!(exit.code, 0, "{exit:?}");
        used.extend(exit.log.split_whitespace().map(str::to_owned));
    }
    assert_eq!(used.into_iter().collect::<Vec<_>>(), ["0", "1", "2"], "all of them were used");
}

#[test]
fn a_task_that_asks_for_no_gpu_sees_none() {
    let mut bench = bench_with(|config| config.gpus = simulated(2, "simulated", 0).expect("a few"));
    let exit = bench.run(shell(1, "echo \"[$CUDA_VISIBLE_DEVICES]\""));
    assert_eq!(exit.log, "[]\n");
}

#[test]
fn gpus_of_an_attempt_that_is_killed_are_free_for_the_next() {
    let mut bench = bench_with(|config| config.gpus = simulated(1, "simulated", 0).expect("a few"));
    let started = bench.folder.path().join("started");
    let lease =
        bench.launch(with_gpus(shell(1, &format!("echo $$ > {}; sleep 60", started.display())), 1));
    numbers_in(&started, 1);
    bench.launch(with_gpus(shell(2, "echo $CUDA_VISIBLE_DEVICES"), 1));
    bench.host.stop(&lease, StopSignal::Kill, &StopReason::Fenced);
    let first = bench.exit();
    assert_eq!(first.code, 137, "{first:?}");
    let second = bench.exit();
    assert_eq!((second.code, second.log.as_str()), (0, "0\n"));
}

#[test]
fn a_task_over_its_memory_limit_fails_and_says_so() {
    let mut bench = bench();
    let mut run = |epoch, code: &str| {
        let mut task = python(epoch, code);
        task.mut_spec().mut_limits().set_memory_bytes(256 << 20);
        bench.run(task)
    };
    let exit =
        run(1, "import os, time\nos.fork(), os.fork()\nx = b'x' * (100 << 20)\ntime.sleep(600)");
    assert!(
        exit.code != 0 && exit.reason.contains("over its memory limit of 268435456 bytes"),
        "{exit:?}"
    );
    let unused = "import mmap, time\nx = mmap.mmap(-1, 1 << 30, mmap.MAP_PRIVATE)\ntime.sleep(0.3)";
    let shared = "import os, time\nx = b'x' * (100 << 20)\nos.fork(), os.fork()\ntime.sleep(0.3)";
    assert_eq!([run(2, unused).code, run(3, shared).code], [0, 0]);
}

#[test]
fn each_attempt_has_its_own_tmpdir_and_threads_but_the_cache_of_its_group() {
    let mut bench = bench();
    let task = shell(1, "touch $TMPDIR/a $RAFTGRID_CACHE/b");
    assert_eq!(bench.run(task).code, 0);
    assert_eq!(bench.run(shell(2, "test ! -e $TMPDIR/a && test -e $RAFTGRID_CACHE/b")).code, 0);
    let mut task = shell(3, "test ! -e $RAFTGRID_CACHE/b && echo $OMP_NUM_THREADS");
    task.set_principal("vision/anna".to_owned());
    task.mut_spec().mut_resources().set_cpu_milli(3_000);
    let exit = bench.run(task);
    assert_eq!(exit.log, "3\n");
}

#[test]
fn an_input_is_downloaded_once_and_again_if_a_task_has_changed_it() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.artifact = b"rows".to_vec());
    let mut run = |epoch, line: &str| {
        let data = serde_json::json!({"argv": ["sh", "-c", line], "inputs": {"data": "9"}});
        let code = bench.run(task(epoch, "command", &data.to_string())).code;
        (code, bench.control_plane.change(|script| script.artifact_fetches))
    };
    let read = "test $(cat $RAFTGRID_INPUTS/data) = rows";
    assert_eq!([run(1, read), run(2, read)], [(0, 1), (0, 1)]);
    assert_eq!(
        run(3, "chmod u+w $RAFTGRID_INPUTS/data; echo more >> $RAFTGRID_INPUTS/data"),
        (1, 1)
    );
    assert_eq!(run(4, read), (0, 2));
}

#[test]
fn an_input_is_at_its_path_in_the_working_folder_and_in_no_output() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.artifact = b"rows".to_vec());
    let line = "cat data/text/train.txt {inputs}/data/text/train.txt model $RAFTGRID_INPUTS/model";
    let inputs = serde_json::json!({"./data/text/train.txt": "9", "model": "9"});
    let data = serde_json::json!({"argv": ["sh", "-c", line], "inputs": inputs});
    let mut reader = task(1, "command", &data.to_string());
    reader.mut_spec().set_outputs(vec!["data".to_owned()].into());
    let exit = bench.run(reader);
    assert!(exit.code == 0 && exit.log.starts_with("rowsrowsrowsrows"), "{exit:?}");
    assert_eq!(bench.control_plane.store.paths("task-1/outputs/data.tar"), ["", "text"]);
}

#[test]
fn a_secret_reaches_only_the_task_that_names_it_and_not_its_log() {
    let mut bench = bench();
    let mut task =
        shell(1, &format!("test $KEY = {SECRET} && echo a $KEY && echo b $KEY >&2; exit 3"));
    task.mut_spec().set_secrets(vec!["KEY".to_owned()].into());
    let exit = bench.run(task);
    let seen = format!("{exit:?}");
    assert!(exit.reason.starts_with("b ") && !seen.contains(SECRET), "{seen}");
    assert_eq!(bench.run(shell(2, "test -z \"$KEY\"")).code, 0);
}

#[test]
fn a_log_is_stored_before_the_exit_is_reported() {
    let mut bench = bench();
    let exit = bench.run(shell(1, "echo out; echo err >&2; exit 3"));
    let kept = &exit.log;
    assert!(kept.contains("out\n") && kept.contains("err\n"), "{kept}");
    assert_eq!(exit.log_artifact, "");
}

#[test]
fn a_cluster_that_takes_no_artifact_still_gets_the_end_of_a_log() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.refuses_log_pieces = true);
    let short = bench.run(shell(1, "seq 30000")).log;
    assert_eq!((short.lines().count(), short.contains('?')), (30_000, false));
    assert!(bench.run(shell(2, "seq 300000")).log.ends_with("\n299999\n300000\n"));
}

#[test]
fn a_cluster_that_is_being_upgraded_gets_the_log_with_the_report() {
    let mut bench = bench();
    bench.control_plane.change(|script| script.is_before_whole_logs = true);
    let id = bench.run(shell(1, "echo out")).log_artifact.parse().expect("an artifact");
    assert_eq!(bench.control_plane.change(|script| script.log_pieces[&id].clone()), b"out\n");
}

#[test]
fn gang_members_get_their_place_and_tasks_get_the_endpoints() {
    let mut bench =
        bench_with(|config| config.endpoints = vec!["a:1".to_owned(), "b:2".to_owned()]);
    let mut member = shell(
        1,
        "echo $RANK $WORLD_SIZE $MASTER_ADDR $LOCAL_RANK $RAFTGRID_ENDPOINTS $RAFTGRID_LEASE_EPOCH",
    );
    let place = GangPlace {
        rank: 2,
        world_size: 4,
        master_address: "host-a".to_owned(),
        ..GangPlace::default()
    };
    member.set_gang_place(place);
    let exit = bench.run(member);
    assert_eq!(exit.log, "2 4 host-a 0 a:1,b:2 1\n");
}

/// Makes a package with one module, as a wheel that pip can install without an index.
fn package(folder: &Path, name: &str, value: u32) -> String {
    let root = folder.join(format!("{name}-src"));
    std::fs::create_dir_all(&root).expect("writable");
    std::fs::write(root.join(format!("{name}.py")), format!("VALUE = {value}\n"))
        .expect("writable");
    let wheel = folder.join(format!("{name}-1.0-py3-none-any.whl"));
    // A wheel is a zip file.
    let script = format!(
        "import zipfile,base64,hashlib\nz=zipfile.ZipFile({wheel:?},'w')\n\
         files={{'{name}.py':'VALUE = {value}\\n\
         ','{name}-1.0.dist-info/METADATA':'Metadata-Version: 2.1\\nName: {name}\\nVersion: \
         1.0\\n','{name}-1.0.dist-info/WHEEL':'Wheel-Version: 1.0\\nGenerator: test\\n\
         Root-Is-Purelib: true\\nTag: py3-none-any\\n'}}\nrecord=''\nfor n,t in files.items():\n\
         \x20z.writestr(n,t); \
         record+=n+',sha256='+base64.urlsafe_b64encode(hashlib.sha256(t.encode()).digest())\
         .decode().rstrip('=')+','+str(len(t))+'\\n\
         '\nz.writestr('{name}-1.0.dist-info/RECORD',record+'{name}-1.0.dist-info/RECORD,,\\n')\n\
         z.close()\n",
        wheel = wheel.display().to_string(),
    );
    let made =
        std::process::Command::new("python3").args(["-c", &script]).status().expect("python3 runs");
    assert!(made.success());
    format!("--no-index\n--find-links {}\n{name}==1.0\n", folder.display())
}

#[test]
#[ignore = "needs uv, which `make test` installs"]
fn requirements_are_installed_once_and_imported() {
    let wheels = tempfile::tempdir().expect("a folder");
    let requirements = package(wheels.path(), "raftgrid_test_extra", 41);
    let mut bench = bench();
    let ask = |epoch, requirements: &str| {
        let mut task =
            python(epoch, "import raftgrid_test_extra as m, sys; print(m.VALUE, sys.prefix)");
        task.mut_spec().set_requirements(requirements.to_owned());
        task
    };
    // Both start at once: one builds the environment, the other waits for it.
    bench.launch(ask(1, &requirements));
    bench.launch(ask(2, &requirements));
    let first = bench.exit();
    let second = bench.exit();
    assert_eq!((first.code, second.code), (0, 0), "{first:?} {second:?}");
    let logs = [&first.log, &second.log];
    let installed = logs.iter().filter(|log| log.contains("+ raftgrid-test-extra==1.0"));
    assert_eq!(installed.count(), 1, "{logs:?}");
    let last = |log: &String| log.lines().last().unwrap_or_default().to_owned();
    assert!(last(logs[0]).starts_with("41 ") && last(logs[0]) == last(logs[1]), "{logs:?}");
    // Without the requirements the module is missing: nothing was installed into the machine's
    // Python.
    let mut plain = ask(3, "");
    plain.mut_spec().clear_requirements();
    let exit = bench.run(plain);
    assert!(exit.reason.contains("No module named 'raftgrid_test_extra'"), "{exit:?}");
    // An incomplete environment is built again.
    let folder = std::fs::read_dir(bench.folder.path().join("venvs"))
        .expect("there")
        .flatten()
        .find(|it| it.path().is_dir());
    std::fs::remove_file(folder.expect("one").path().join("raftgrid-complete")).expect("complete");
    let again = bench.run(ask(4, &requirements));
    assert!(again.code == 0 && again.log.contains("+ raftgrid-test-extra==1.0"), "{again:?}");
}

#[test]
#[ignore = "needs uv, which `make test` installs"]
fn requirements_that_cannot_be_met_fail_the_task_with_one_line_and_the_words_of_uv_in_its_log() {
    let mut bench = bench();
    let mut task = python(1, "print('never')");
    task.mut_spec().set_requirements("--no-index\nraftgrid-test-nothing==9\n".to_owned());
    let exit = bench.run(task);
    assert!(
        exit.code != 0 && exit.reason.starts_with("requirements: failed to resolve them: "),
        "{exit:?}"
    );
    let log = &exit.log;
    assert!(log.contains("raftgrid-test-nothing") && !log.contains("never\n"), "{log}");
}

#[test]
#[ignore = "needs uv, which `make test` installs"]
fn modules_of_a_bundle_do_not_replace_those_that_build_its_environment() {
    let wheels = tempfile::tempdir().expect("a folder");
    let requirements = package(wheels.path(), "raftgrid_test_pure", 5);
    let mut bench = bench();
    let hostile = "raise SystemExit('replaced')";
    let files = ["pip.py", "venv.py", "ensurepip.py", "json.py"].map(|name| (name, hostile));
    let tar = tar_of(
        &[&files[..], &[("main.py", "import raftgrid_test_pure as m; print(m.VALUE)")]].concat(),
    );
    bench.control_plane.change(|script| script.artifact = tar);
    let mut task = task(1, "python", r#"{"script":"main.py"}"#);
    task.mut_spec().set_bundle_artifact("9".to_owned());
    task.mut_spec().set_requirements(requirements);
    let exit = bench.run(task);
    assert!(exit.code == 0 && exit.log.ends_with("5\n"), "{exit:?}");
}

#[test]
#[ignore = "needs uv, which `make test` installs"]
fn requirements_may_be_a_file_of_the_bundle() {
    let wheels = tempfile::tempdir().expect("a folder");
    let requirements = package(wheels.path(), "raftgrid_test_file", 7);
    let mut bench = bench();
    let tar = tar_of(&[
        ("main.py", "import raftgrid_test_file as m; print(m.VALUE)"),
        ("reqs.txt", &requirements),
    ]);
    bench.control_plane.change(|script| script.artifact = tar);
    let mut task = task(1, "python", r#"{"script":"main.py"}"#);
    task.mut_spec().set_bundle_artifact("9".to_owned());
    task.mut_spec().set_requirements_file("reqs.txt".to_owned());
    let exit = bench.run(task.clone());
    assert!(exit.code == 0 && exit.log.ends_with("7\n"), "{exit:?}");
    task.set_lease_epoch(2);
    task.mut_spec().set_requirements_file("../elsewhere".to_owned());
    let exit = bench.run(task);
    assert!(matches!(exit.code, 65 | 66) && !exit.node_failed, "{exit:?}");
}

#[test]
fn a_cached_bundle_serves_only_tasks_that_the_cluster_would_give_it() {
    let mut bench = bench();
    let mut run = |epoch: u64, principal: &str, artifact: Vec<u8>| {
        bench.control_plane.change(|script| script.artifact = artifact);
        let mut task = shell(epoch, "cat secret");
        task.set_principal(principal.to_owned());
        task.mut_spec().set_bundle_artifact("9".to_owned());
        bench.run(task).code
    };
    assert_eq!(run(1, "vision/anna", tar_of(&[("secret", "x")])), 0);
    assert_eq!(run(2, "speech/eve", Vec::new()), 66, "the control plane refuses the bundle");
    assert_eq!(run(3, "vision/anna", tar_of(&[("other", "x")])), 1, "its id means other bytes");
}

#[test]
#[ignore = "needs uv, which `make test` installs"]
fn the_task_user_builds_an_environment_and_cannot_change_it_afterwards() {
    let python = "/usr/bin/python3";
    let has_pip = std::process::Command::new(python)
        .args(["-m", "pip", "-V"])
        .output()
        .is_ok_and(|it| it.status.success());
    let Some(user) = TaskUser::find("nobody").ok().filter(|_| has_pip) else {
        eprintln!("skipped: it needs root, and {python} with pip");
        return;
    };
    let wheels = tempfile::tempdir().expect("a folder");
    let requirements = package(wheels.path(), "raftgrid_test_user", 3);
    let mut bench = bench_with(|config| {
        config.task_user = Some(user);
        config.python = python.to_owned();
    });
    let line = "python -c 'import raftgrid_test_user' && find $VIRTUAL_ENV ! -type l -writable \
                > found && cat found && test ! -s found && echo $VIRTUAL_ENV";
    let mut task = shell(1, line);
    task.mut_spec().set_requirements(requirements);
    task.set_principal("vision/anna".to_owned());
    let exit = bench.run(task);
    let log = &exit.log;
    assert!(exit.code == 0 && !log.contains("as the 'root' user"), "{exit:?} {log}");

    let folder = log.lines().last().expect("the task prints it");
    assert!(Path::new(folder).join("pyvenv.cfg").exists(), "{folder}");
    assert_eq!(
        bench.run(shell(2, &format!("! cat {folder}/pyvenv.cfg"))).code,
        0,
        "another group can't read it"
    );
}

#[test]
fn a_log_begins_with_why_the_attempt_before_ended() {
    let mut bench = bench();
    let mut task = shell(1, "echo out");
    task.set_attempt(2);
    task.set_failure_reason("drained".to_owned());
    let exit = bench.run(task);
    assert_eq!(exit.log, "[raftgrid: the task starts again; attempt 1 ended: drained]\nout\n");
}

#[test]
fn an_attempt_that_panics_ends_like_any_other() {
    let mut bench = bench();
    // The scripted control plane panics when it gets this log.
    let exit = bench.run(shell(1, "echo panic now; seq 2000"));
    assert!(exit.code != 0 && exit.reason.contains("see its log for the panic"), "{exit:?}");
    assert_eq!(bench.run(shell(2, "true")).code, 0);
}
