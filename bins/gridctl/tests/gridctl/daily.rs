//! The short commands, and the mistakes of a first day.

use crate::harness::{Dev, wait_for};

#[test]
fn status_logs_ls_cancel_and_dashboard_need_no_noun() {
    let dev = Dev::up(1, 1);
    dev.ok("job submit --name hello --type command -- echo hello");
    assert_eq!(dev.ok("logs"), "hello | hello\n", "it follows the newest job");
    for name in ["a", "b", "c"] {
        dev.ok(&format!("job submit --name {name} --type command -- sleep 1000"));
    }
    let status = dev.ok("status");
    assert!(status.contains("1 of 1 up") && status.contains("1 of 1 healthy"), "{status}");
    assert_eq!(dev.json("status")["jobs"].as_array().map(Vec::len), Some(4));
    assert_eq!(dev.json("status hello")["phase"], "completed");
    let dashboard = dev.json("dev status")["dashboard"].take();
    wait_for("the replica's URL", || dev.json("status")["dashboard"] == dashboard);
    assert!(dev.json("dashboard a")["url"].as_str().is_some_and(|it| it.ends_with("/#/jobs/a")));

    dev.show("job rm a");
    dev.show("cancel missing a");
    dev.show("cancel --all");
    dev.show("cancel --all");
    assert_eq!(dev.json("ls --phase cancelled").as_array().map(Vec::len), Some(3));
    dev.check_transcript("daily");
}

#[test]
fn memory_is_a_limit_as_a_flag_and_as_a_key() {
    let dev = Dev::up(1, 1);
    dev.write("use.py", "import time; data = b'x' * (150 << 20); time.sleep(600)");
    let by_key = "job submit --name key --type python --set task.memory=50MiB --set \
                  task.max_retries=0 --wait -- use.py";
    for line in [by_key, "task run --memory 50MiB python use.py"] {
        let error = String::from_utf8(dev.run(line).stderr).expect("UTF-8");
        assert!(error.contains("over its memory limit"), "{line}: {error}");
    }
}

#[test]
#[ignore = "needs the Python packages of `make test`"]
fn errors_name_the_mistake_and_watch_shows_the_failures() {
    let dev = Dev::up(1, 1);
    let printed = |line: &str| String::from_utf8(dev.run(line).stderr).expect("UTF-8");
    std::fs::create_dir(dev.path("code")).expect("writable");
    dev.write("code/plain.py", "print('hello')");
    dev.write("code/needy.py", "import a_package_that_is_missing");
    for (line, words) in [
        ("job submit code/plain.py", "try: gridctl train code/plain.py"),
        ("train code/plain.py --memory 16", "size without a unit"),
        ("train code/plain.py --watch", "must use raftgrid.Run, or raftgrid.init()"),
        ("train code/needy.py --max-retries 0 --watch", "requirements.txt"),
        ("job watch needy", "  ! needy/trainer-0 failed on worker-1: "),
    ] {
        let error = printed(line);
        assert!(error.contains(words), "{line}: {error}");
    }
}

#[test]
fn a_local_read_needs_no_majority() {
    let dev = Dev::up(3, 0);
    dev.ok("kv put greeting hello");
    let third = dev.json("dev status")["endpoints"][2].take();
    let get = format!("kv get greeting --endpoints {}", third.as_str().expect("an address"));
    dev.ok(&get);
    dev.ok("dev kill controld-1");
    dev.ok("dev kill controld-2");
    assert!(!dev.run(&format!("{get} --timeout 1s")).status.success());
    assert_eq!(dev.ok(&format!("{get} --local")), "hello");
}
