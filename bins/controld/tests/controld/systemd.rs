//! What controld and workerd report to systemd.

use std::os::unix::net::UnixDatagram;
use std::process::Command;

use crate::harness::{WAIT_TIMEOUT, free_port, program, spawn};

#[test]
fn both_daemons_report_their_start_and_keep_resetting_the_watchdog() {
    let folder = tempfile::tempdir().expect("a folder");
    let ports =
        format!("--client-addr 127.0.0.1:{} --raft-addr 127.0.0.1:{}", free_port(), free_port());
    for (daemon, line) in [
        ("controld", format!("--node-id 1 --bootstrap --preset local --data-dir replica {ports}")),
        ("workerd", "--dir worker --endpoints 127.0.0.1:1".to_owned()),
    ] {
        let path = folder.path().join(format!("{daemon}.socket"));
        let socket = UnixDatagram::bind(&path).expect("a free name");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("it is not zero");
        let mut command = Command::new(program(daemon));
        // The reports don't depend on the HTTP port.
        command.args(line.split(' ')).args(["--http-addr", "off"]);
        command.current_dir(folder.path()).env("NOTIFY_SOCKET", &path);
        let _process = spawn(&mut command, &folder.path().join(format!("{daemon}.log")));
        let reports = std::iter::repeat_with(|| {
            let mut buffer = [0; 256];
            let length = socket
                .recv(&mut buffer)
                .unwrap_or_else(|error| panic!("no report of {daemon}: {error}"));
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        });
        // A slow disk can make it unhealthy for a while.
        for report in reports.filter(|report| !report.contains("check the disk")).take(2) {
            assert!(report.starts_with("READY=1\nWATCHDOG=1\n"), "{daemon}: {report}");
        }
    }
}
