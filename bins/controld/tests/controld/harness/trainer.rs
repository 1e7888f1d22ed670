//! A worker that is simulated by the test. It registers, sends heartbeats and receives trainers of
//! a job.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_client::{Client, Upload};
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::Client as Stub;
use raftgrid_rpc::methods::{HEARTBEAT, NEXT_SHARDS, POLL_TASK};

use super::gradient::{Case, send, tensor_file, tensors};
use super::{Cluster, wait_for};
use raftgrid_base::SplitMix64;

const CALL: Duration = Duration::from_secs(20);
/// Time between two heartbeats of a node.
const HEARTBEAT_PAUSE: Duration = Duration::from_millis(200);
/// Shards of each job.
pub const SHARDS: u32 = 2;

/// Uploads the initial model of the jobs and returns its artifact id.
pub fn first_model(cluster: &Cluster) -> String {
    let upload = Upload { kind: "model".to_owned(), ..Upload::default() };
    let bytes = tensor_file(&tensors(&mut SplitMix64::new(77)));
    let stored = cluster.client().put_artifact(&upload, &mut Cursor::new(bytes), &mut |_, _| ());
    stored.expect("stored").artifact_id
}

/// A trainer task that was assigned to a simulated worker.
#[derive(Clone, Debug)]
pub struct Trainer {
    pub job: String,
    pub node: String,
    pub task: String,
    pub epoch: u64,
}

/// One process of a simulated worker, as it describes itself in heartbeats.
#[derive(Clone, Debug, Default)]
pub struct NodeProcess {
    /// Its number, from 1.
    pub nonce: u64,
    /// 0 until the process is registered.
    pub incarnation: u64,
    /// (task, epoch) of the leases that it holds.
    pub held: Vec<(String, u64)>,
}

pub struct Nodes {
    pub client: Client,
    /// The newest process of each node.
    pub boots: Mutex<BTreeMap<String, NodeProcess>>,
}

impl Nodes {
    pub fn register(client: Client, names: &[&str]) -> Self {
        let nodes = Self { client, boots: Mutex::default() };
        names.iter().for_each(|name| nodes.boot(name));
        nodes
    }

    /// Starts a new process of the node. The previous one loses its leases.
    pub fn boot(&self, node: &str) {
        let nonce = {
            let mut boots = self.boots.lock();
            let boot = boots.entry(node.to_owned()).or_default();
            *boot = NodeProcess { nonce: boot.nonce + 1, ..NodeProcess::default() };
            boot.nonce
        };
        let incarnation = wait_for("a registration", || self.heartbeat(node)).incarnation;
        let mut boots = self.boots.lock();
        let boot = boots.get_mut(node).expect("it was inserted above");
        assert_eq!(boot.nonce, nonce, "only one thread restarts a node");
        boot.incarnation = incarnation;
    }

    /// Returns the newest process of the node.
    pub fn newest(&self, node: &str) -> NodeProcess {
        self.boots.lock()[node].clone()
    }

    pub fn heartbeat(&self, node: &str) -> Option<HeartbeatResponse> {
        self.client.call(&HEARTBEAT, &heartbeat_request(node, &self.newest(node)), CALL).ok()
    }

    /// Waits for the next trainer that is assigned to the node.
    pub fn trainer(&self, node: &str) -> Trainer {
        let mut request = PollTaskRequest::new();
        request.set_node_id(node.to_owned());
        request.set_incarnation(self.newest(node).incarnation);
        request.set_max_tasks(1);
        request.set_wait_ms(500);
        let task = wait_for("a trainer", || {
            self.client.call(&POLL_TASK, &request, CALL).ok()?.take_tasks().into_iter().next()
        });
        let lease = (task.task_id.clone(), task.lease_epoch);
        self.boots.lock().get_mut(node).expect("it is registered").held.push(lease);
        Trainer {
            job: task.job_id.clone(),
            node: node.to_owned(),
            task: task.task_id.clone(),
            epoch: task.lease_epoch,
        }
    }

    pub fn ask(&self, trainer: &Trainer) -> Vec<ShardStep> {
        let mut request = NextShardsRequest::new();
        request.set_job_id(trainer.job.clone());
        request.set_task_id(trainer.task.clone());
        request.set_lease_epoch(trainer.epoch);
        request.set_wait_ms(200);
        let answer = self.client.call(&NEXT_SHARDS, &request, CALL);
        answer.map(|mut answer| answer.take_steps().into_vec()).unwrap_or_default()
    }
}

/// Builds the heartbeat of this process.
pub fn heartbeat_request(node: &str, boot: &NodeProcess) -> HeartbeatRequest {
    let mut request = HeartbeatRequest::new();
    request.set_node_id(node.to_owned());
    request.set_boot_nonce(boot.nonce);
    request.set_generation(boot.nonce);
    request.set_incarnation(boot.incarnation);
    for (task, epoch) in &boot.held {
        let lease = Lease { task_id: task.clone(), epoch: *epoch, ..Default::default() };
        request.mut_held().push(lease);
    }
    let mut row = Node::new();
    row.set_node_id(node.to_owned());
    row.mut_capacity().set_slots(2);
    request.set_node(row);
    request
}

/// Sends heartbeats of all nodes until it is dropped.
pub struct Heartbeats(Arc<AtomicBool>);

impl Heartbeats {
    pub fn start(nodes: &Arc<Nodes>) -> Self {
        let nodes = Arc::downgrade(nodes);
        let stopped = Arc::<AtomicBool>::default();
        let stop = stopped.clone();
        std::thread::spawn(move || {
            while let Some(nodes) = nodes.upgrade().filter(|_| !stop.load(Ordering::Relaxed)) {
                let names: Vec<String> = nodes.boots.lock().keys().cloned().collect();
                for node in names.iter() {
                    nodes.heartbeat(node);
                }
                drop(nodes);
                std::thread::sleep(HEARTBEAT_PAUSE);
            }
        });
        Self(stopped)
    }
}

impl Drop for Heartbeats {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Computes both shards correctly and waits for the end of the job. Returns the model's SHA-256.
pub fn train_correctly(stubs: &[Stub], nodes: &Nodes, trainer: &Trainer, name: &str) -> Vec<u8> {
    let mut given = BTreeSet::new();
    wait_for("both shards", || {
        for step in nodes.ask(trainer) {
            let case = Case::new(
                tensor_file(&tensors(&mut SplitMix64::new(u64::from(step.shard)))),
                trainer,
                step.shard,
            );
            given.insert(
                send(&stubs[0], case.chunks())
                    .map(|_| step.shard)
                    .expect("a valid gradient is accepted"),
            );
        }
        (given.len() == SHARDS as usize).then_some(())
    });
    final_model(&nodes.client, name)
}

/// Returns the digest of a job's last model. The job doesn't complete, because the scripts of these
/// tests never end.
pub fn final_model(client: &Client, name: &str) -> Vec<u8> {
    let is_final = |job: &Job| job.phase == JobPhase::JOB_STORING && !job.model_digest.is_empty();
    wait_for("the last model", || Some(job(client, name)).filter(is_final)).model_digest
}

pub fn submit(client: &Client, name: &str, model: &str, workers: u32) {
    let mut train = TrainSpec::new();
    train.set_shards(SHARDS);
    train.set_trainers(workers);
    train.set_rounds(1);
    train.set_initial_model(model.to_owned());
    train.mut_optimizer().set_algorithm("sgd".to_owned());
    train.mut_optimizer().set_learning_rate(0.5);
    let mut spec = JobSpec::new();
    spec.set_name(name.to_owned());
    spec.set_field_type("train".to_owned());
    spec.set_train(train);
    spec.set_task_data(br#"{"script":"none.py","args":[]}"#.to_vec());
    client.submit_job(spec).expect("the job is accepted");
}

pub fn job(client: &Client, name: &str) -> Job {
    client.get_job(name).expect("the job exists").take_job()
}
