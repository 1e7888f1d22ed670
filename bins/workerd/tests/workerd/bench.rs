//! A host that runs real processes, without the rest of a worker.

use std::sync::Arc;

use crossbeam::channel::{Receiver, unbounded};
use raftgrid_proto::v1::Task;
use raftgrid_worker::executor::{Exit, Input};
use raftgrid_worker::host::{Host, ProcessHost};
use raftgrid_worker::{LeaseId, TaskTable, WorkerConfig, WorkerDir};

use crate::harness::*;

pub(crate) struct Bench {
    pub(crate) host: ProcessHost,
    pub(crate) generation: u64,
    pub(crate) exits: Receiver<Input>,
    pub(crate) control_plane: Arc<FakeControlPlane>,
    pub(crate) table: Arc<TaskTable>,
    pub(crate) folder: tempfile::TempDir,
}

/// How an attempt has ended, and what the cluster had of its log then.
#[derive(Debug)]
pub(crate) struct Ended {
    exit: Exit,
    pub(crate) log: String,
}

impl std::ops::Deref for Ended {
    type Target = Exit;

    fn deref(&self) -> &Exit {
        &self.exit
    }
}

pub(crate) fn bench() -> Bench {
    bench_with(|_| ())
}

pub(crate) fn bench_with(change: impl FnOnce(&mut WorkerConfig)) -> Bench {
    bench_in(tempfile::tempdir().expect("a folder"), control_plane(), change)
}

fn bench_in(
    folder: tempfile::TempDir,
    control_plane: Arc<FakeControlPlane>,
    change: impl FnOnce(&mut WorkerConfig),
) -> Bench {
    let table = TaskTable::new();
    let (exits_in, exits) = unbounded();
    let dir = WorkerDir::take(folder.path(), &silent()).expect("free");
    let generation = dir.generation();
    let mut config = config(folder.path().to_owned());
    change(&mut config);
    let task_api = "127.0.0.1:1".to_owned();
    let host = ProcessHost::new(
        config,
        dir,
        task_api,
        control_plane.clone(),
        table.clone(),
        exits_in,
        &silent(),
    );
    Bench { host: host.expect("a host"), generation, exits, control_plane, table, folder }
}

impl Bench {
    /// Returns the next host in the same folder.
    pub(crate) fn restart(self) -> Self {
        drop(self.host);
        bench_in(self.folder, self.control_plane, |_| ())
    }

    pub(crate) fn launch(&mut self, task: Task) -> LeaseId {
        let lease = lease(&task);
        self.host.launch(&lease, task);
        lease
    }

    pub(crate) fn exit(&self) -> Ended {
        match self.exits.recv_timeout(WAIT_TIMEOUT).expect("it ends") {
            Input::Exited { lease, exit, .. } => {
                let stored = self.control_plane.change(|it| it.logs.get(&lease.epoch).cloned());
                Ended { exit, log: String::from_utf8_lossy(&stored.unwrap_or_default().0).into() }
            }
            _ => self.exit(),
        }
    }

    pub(crate) fn run(&mut self, task: Task) -> Ended {
        self.launch(task);
        self.exit()
    }
}

pub(crate) fn lease(task: &Task) -> LeaseId {
    LeaseId { task_id: task.task_id.clone(), epoch: task.lease_epoch }
}

pub(crate) fn shell(epoch: u64, script: &str) -> Task {
    task(epoch, "command", &serde_json::json!({"argv": ["sh", "-c", script]}).to_string())
}

pub(crate) fn python(epoch: u64, code: &str) -> Task {
    task(epoch, "python", &serde_json::json!({ "code": code }).to_string())
}
