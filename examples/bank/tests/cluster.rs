//! Runs the bank as processes, and kills them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use tempfile::TempDir;

/// A call waits for ten seconds. Only an overloaded machine needs a second one.
const ATTEMPTS: usize = 20;

struct Process(Child, BufReader<ChildStdout>);

impl Process {
    fn ask(&mut self, line: &str) -> String {
        writeln!(self.0.stdin.as_ref().unwrap(), "{line}").unwrap();
        let mut answer = String::new();
        assert!(self.1.read_line(&mut answer).unwrap() > 0, "the process has ended");
        answer.trim_end().to_owned()
    }

    /// For calls that may be repeated.
    fn insist(&mut self, line: &str) -> String {
        (0..ATTEMPTS)
            .map(|_| self.ask(line))
            .find(|answer| !answer.contains("got no answer"))
            .expect(line)
    }
}

impl Drop for Process {
    /// Sends SIGKILL.
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Cluster {
    dir: TempDir,
    addresses: Vec<String>,
}

impl Cluster {
    fn new() -> Self {
        // Outgoing connections come from 127.0.0.1, so they can't take the port of a replica that
        // is down.
        let host =
            format!("127.1.{}.{}", std::process::id() % 250, std::process::id() / 250 % 250 + 1);
        let sockets: Vec<_> =
            (0..4).map(|_| TcpListener::bind((host.as_str(), 0)).unwrap()).collect();
        let addresses =
            sockets.iter().map(|socket| socket.local_addr().unwrap().to_string()).collect();
        Self { dir: TempDir::new().unwrap(), addresses }
    }

    fn command(&self, id: u64) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_bank"));
        // Only the fourth replica knows its address.
        command
            .arg(id.to_string())
            .args(&self.addresses[..id.max(3) as usize])
            .current_dir(&self.dir);
        command
    }

    fn start(&self, id: u64) -> Process {
        let mut child =
            self.command(id).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Process(child, output)
    }
}

/// Pays one coin to `name` until `paid` reaches `until`. Returns the balance.
fn pay(process: &mut Process, name: &str, paid: &AtomicU64, until: u64) -> u64 {
    let mut balance = 0;
    let mut unknown = 0;
    while paid.load(Ordering::SeqCst) < until || balance == 0 || unknown > 0 {
        let answer = process.ask(&format!("pay mint {name} 1"));
        let Some(new) =
            answer.strip_prefix(&format!("{name} has ")).map(|new| new.parse::<u64>().unwrap())
        else {
            unknown += 1;
            assert!(
                answer.contains("may still take effect") && unknown < ATTEMPTS as u64,
                "{answer}"
            );
            continue;
        };
        assert!(
            (balance + 1..=balance + 1 + unknown).contains(&new),
            "{name} had {balance}, and now has {new}"
        );
        balance = new;
        unknown = 0;
        paid.fetch_add(1, Ordering::SeqCst);
    }
    balance
}

#[test]
fn the_bank_outlives_its_leader_and_gets_a_fourth_replica() {
    let cluster = Cluster::new();
    let mut up: BTreeMap<u64, Process> = (1..=3).map(|id| (id, cluster.start(id))).collect();
    let first = up.get_mut(&1).unwrap();
    assert_eq!(first.insist("pay ada bob 5"), "error: ada lacks 5");
    let mut old_leader = 0;
    while old_leader == 0 {
        assert_eq!(first.insist("list"), "[]");
        old_leader = first.ask("leader").parse().unwrap();
    }

    // The leader dies while both followers forward payments to it.
    let leader = up.remove(&old_leader);
    let paid = &AtomicU64::new(0);
    let balances: Vec<u64> = std::thread::scope(|scope| {
        let payers = up.values_mut().zip(["ada", "bob"]);
        let payers: Vec<_> = payers
            .map(|(process, name)| scope.spawn(move || pay(process, name, paid, 400)))
            .collect();
        while paid.load(Ordering::SeqCst) < 100 && !payers.iter().any(|payer| payer.is_finished()) {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        drop(leader);
        payers.into_iter().map(|payer| payer.join().unwrap()).collect()
    });
    let [ada, bob] = balances[..] else { panic!("two payers") };
    let accounts = format!(r#"[("ada", {ada}), ("bob", {bob}), ("mint", -{})]"#, ada + bob);

    // The new replica has no log, so its state comes from a snapshot.
    let mut fourth = cluster.start(4);
    let (&follower, _) = up.first_key_value().unwrap();
    assert_eq!(
        up.get_mut(&follower).unwrap().insist(&format!("add 4 {}", cluster.addresses[3])),
        "added"
    );
    assert_eq!(fourth.insist("list"), accounts);
    let states = std::fs::read_dir(cluster.dir.path().join("bank-4"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let index = states
        .filter_map(|name| {
            name.to_str()?.strip_prefix("state-")?.split('-').next()?.parse::<u64>().ok()
        })
        .max();
    assert!(index > Some(200), "its state began at {index:?}");

    // A replica that lost its disk is refused.
    std::fs::remove_dir_all(cluster.dir.path().join(format!("bank-{old_leader}"))).unwrap();
    let refused = cluster.command(old_leader).stdin(Stdio::null()).output().unwrap();
    let why = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && why.contains("had another data directory before"),
        "{why}"
    );
    assert_eq!(fourth.insist(&format!("remove {old_leader}")), "removed");

    // All die. The fourth and one founder are a majority now.
    drop((up, fourth));
    let mut founder = cluster.start(follower);
    let mut fourth = cluster.start(4);
    assert_eq!(founder.insist("list"), accounts);
    assert_eq!(pay(&mut fourth, "eve", &AtomicU64::new(0), 0), 1);
}

#[test]
fn the_tutorial_shows_this_code_and_what_it_prints() {
    let page = include_str!("../../../docs/tutorial/replicate-your-own-service.md");
    let program = include_str!("../src/main.rs");
    let simulation = include_str!("../src/simulation.rs");
    for block in page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()) {
        assert!(program.contains(block) || simulation.contains(block), "{block}");
    }
    let cluster = Cluster::new();
    let mut up = BTreeMap::new();
    let mut typed = 0;
    for line in page.lines() {
        match line.split('|').map(|cell| cell.trim().trim_matches('`')).collect::<Vec<_>>()[..] {
            [command] if command.starts_with("cargo run -- 1 ") => {
                up.extend((1..=3).map(|id| (id, cluster.start(id))))
            }
            [command] if command.starts_with("cargo run -- 4 ") => {
                up.extend([(4, cluster.start(4))])
            }
            ["", id, "Ctrl-C", "", ""] => {
                up.remove(&id.parse().unwrap());
            }
            ["", id @ ("1" | "2" | "3" | "4"), input, output, ""] => {
                let process = up.get_mut(&id.parse().unwrap()).unwrap();
                // A payment can't be repeated, so it waits for a leader first.
                process.insist("list");
                assert_eq!(
                    process.insist(&input.replace("127.0.0.1:7004", &cluster.addresses[3])),
                    output
                );
                typed += 1;
            }
            _ => {}
        }
    }
    assert_eq!(typed, 8);
}
