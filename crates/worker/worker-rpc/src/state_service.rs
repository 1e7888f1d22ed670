//! The calls with which a trainer hands over the state of a shard, and gets one (decision 0069).
//! All of them block.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::{RequestStream, RpcStatus, RpcStatusCode};
use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;
use raftgrid_proto::v1::{
    AwaitStateRequest, AwaitStateResponse, GetStateRequest, GradientChunk, KeepStateResponse,
    NextShardsResponse, StateChunk, StatePart,
};
use raftgrid_rpc::request::read_single;
use raftgrid_rpc::status::{invalid, status};
use raftgrid_worker::states::{Keeper, StateFile};
use raftgrid_worker::{ControlPlane, TaskContext, TaskTable};
use slog::{Logger, warn};

use crate::limits::STATE_WAIT;
use crate::retry::control_plane_status;
use crate::slice_port::SliceServer;
use crate::slices::GrpcSliceClient;
use crate::upload::{broken, not_readable, open_file_of};

pub(crate) struct StateService {
    pub(crate) control_plane: Arc<dyn ControlPlane>,
    pub(crate) table: Arc<TaskTable>,
    pub(crate) port: Arc<SliceServer>,
    pub(crate) others: GrpcSliceClient,
    /// For temporary files.
    pub(crate) folder: PathBuf,
    pub(crate) logger: Logger,
}

impl StateService {
    pub(crate) fn keep(
        &self,
        task: &Arc<TaskContext>,
        stream: &mut RequestStream<StatePart>,
    ) -> Result<KeepStateResponse, RpcStatus> {
        let mut next_part = || block_on(stream.try_next()).map_err(broken);
        let mut head = next_part()?.ok_or_else(|| invalid("stream", "must not be empty"))?;
        if head.get_id().shard >= task.num_shards || head.total_bytes > ARTIFACT_BYTES_MAX {
            return Err(invalid(
                "id",
                "must name a shard of the job, and a state that can be stored",
            ));
        }
        let mut file = StateFile::with_digest(head.take_blake3());
        while let Some(part) = next_part()? {
            let left_bytes = head.total_bytes - file.total_bytes();
            if part.length.max(part.data.len() as u64) > left_bytes {
                return Err(invalid("total_bytes", "is less than the parts have"));
            }
            self.append(&mut file, &part, task)?;
        }
        // The stream of a process that is killed also ends without an error.
        if file.total_bytes() < head.total_bytes {
            return Err(invalid("total_bytes", "is more than the parts have"));
        }
        let keeper = self.keeper(task)?;
        if head.is_final {
            keeper.keep_final(head.take_id(), file);
        } else {
            keeper.keep(head.take_id(), file);
        }
        Ok(KeepStateResponse::new())
    }

    fn append(
        &self,
        state: &mut StateFile,
        part: &StatePart,
        task: &TaskContext,
    ) -> Result<(), RpcStatus> {
        if part.location.is_empty() {
            return state.add_bytes(&part.data, &self.folder).map_err(not_kept);
        }
        let file = open_file_of(task, &self.table, &part.location)?;
        state.add_range(file, part.start, part.length).map_err(not_readable)
    }

    pub(crate) fn await_upload(
        &self,
        task: &Arc<TaskContext>,
        stream: &mut RequestStream<AwaitStateRequest>,
    ) -> Result<AwaitStateResponse, RpcStatus> {
        let request = block_on(read_single(stream))?;
        let stored = self.keeper(task)?.await_upload(&request, STATE_WAIT);
        let artifact = stored.map_err(|error| control_plane_status(&error))?.unwrap_or_default();
        Ok(AwaitStateResponse { artifact, ..AwaitStateResponse::default() })
    }

    /// After a failure, it answers that it lacks the state. The trainer then replays.
    pub(crate) fn get(
        &self,
        task: &Arc<TaskContext>,
        stream: &mut RequestStream<GetStateRequest>,
    ) -> Result<StateChunk, RpcStatus> {
        let request = block_on(read_single(stream))?;
        let epoch = request.get_id().epoch;
        let holder = task.state_holders.lock().get(&epoch).cloned();
        let chunk = match (self.port.keepers().find(task, epoch), holder) {
            (Some(keeper), _) => keeper.read(&request),
            (None, Some(port)) => self.others.get_state(&port, &request).map_err(io::Error::other),
            (None, None) => Ok(StateChunk::new()),
        };
        Ok(chunk.unwrap_or_else(|error| {
            warn!(self.logger, "failed to fetch the state of a shard, so its steps are replayed";
                "task" => &task.task_id, "error" => %error);
            StateChunk::new()
        }))
    }

    /// Call it before a gradient is sent. If the state after its step isn't stored yet, the
    /// gradient says where other workers can get it.
    pub(crate) fn note_gradient(&self, task: &Arc<TaskContext>, head: &mut GradientChunk) {
        if head.replayed_rounds == 0 {
            return;
        }
        let Ok(keeper) = self.keeper(task) else { return };
        keeper.begin_sync(head.round);
        // Workers that don't exchange gradients open no port (decision 0083).
        if task.holder.is_some() {
            head.state_holder = self.port.port_with(&keeper.token).ok().into();
        }
    }

    /// Call it when the process gets a model.
    pub(crate) fn note_model(&self, task: &TaskContext) {
        if let Some(keeper) = self.port.keepers().find(task, task.epoch) {
            keeper.end_sync();
        }
    }

    /// Call it before the process gets these steps.
    pub(crate) fn note_steps(&self, task: &TaskContext, response: &NextShardsResponse) {
        let keeper = self.port.keepers().find(task, task.epoch);
        if let Some(keeper) = keeper.as_ref().filter(|_| response.finished) {
            keeper.dismiss();
        }
        let Some(first) = response.steps.first() else { return };
        let sources = response.steps.iter().map(|step| step.donor.as_ref().unwrap_or(step));
        let held = sources.filter(|step| step.has_state_holder());
        let holders = held.map(|it| (it.get_held_state().epoch, it.get_state_holder().clone()));
        *task.state_holders.lock() = holders.collect();
        if let Some(keeper) = keeper {
            keeper.note_step(first.round);
        }
    }

    fn keeper(&self, task: &Arc<TaskContext>) -> Result<Arc<Keeper>, RpcStatus> {
        let keepers = self.port.keepers();
        keepers
            .start(task, &self.control_plane, &self.table.transfers, &self.logger)
            .map_err(not_kept)
    }
}

fn not_kept(error: io::Error) -> RpcStatus {
    status(RpcStatusCode::INTERNAL, format!("the worker failed to keep a state: {error}"))
}

#[cfg(test)]
mod tests {
    use raftgrid_client::ClientConfig;
    use raftgrid_proto::v1::{SlicePort, StateId};

    use super::*;
    use crate::control_plane::GrpcControlPlane;

    #[test]
    fn with_its_token_another_worker_gets_a_state_that_has_outlived_its_trainer() {
        let no_replica = vec!["127.0.0.1:9".to_owned()];
        let config = ClientConfig::new(no_replica.clone());
        let env = raftgrid_rpc::environment("test");
        let control_plane: Arc<dyn ControlPlane> =
            Arc::new(GrpcControlPlane::new(&config, None, None, &env).unwrap());
        let other = Arc::new(GrpcSliceClient::default());
        let address = ([127, 0, 0, 1], 0).into();
        let server = SliceServer::new(address, no_replica, TaskTable::new(), other.clone());
        let task = Arc::new(TaskContext::default());
        let logger = Logger::root(slog::Discard, slog::o!());
        let keeper =
            server.keepers().start(&task, &control_plane, &Arc::default(), &logger).unwrap();
        let port = server.port_with(&keeper.token).unwrap();
        let id = StateId { next_round: 3, digest: vec![1], ..StateId::default() };
        let fetch = |port: &SlicePort, id: &StateId| {
            let id = Some(id.clone()).into();
            other.get_state(port, &GetStateRequest { id, offset: 1, ..Default::default() })
        };
        assert!(fetch(&port, &id).unwrap().is_expected);

        let mut file = StateFile::default();
        file.add_bytes(b"state", &std::env::temp_dir()).unwrap();
        keeper.keep(id.clone(), file);
        task.fence();
        assert_eq!(fetch(&port, &id).unwrap().data, b"tate");
        let of_other_gradient = StateId { digest: vec![2], ..id.clone() };
        assert_eq!(fetch(&port, &of_other_gradient), Ok(StateChunk::new()));
        assert!(fetch(&SlicePort { token: "guess".to_owned(), ..port }, &id).is_err());
    }
}
