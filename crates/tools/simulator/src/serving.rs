//! Passes a call to the ports of a replica, and queues the replica's answer.

use std::sync::Arc;

use raftgrid_proto::v1::{CommandReply, TaskRow};
use raftgrid_replica::Replica;
use raftgrid_replica::ports::{
    self, CallError, Commands, DataPlane, Freshness, Leader, ModelQuery, Purpose, Reads, Uploaded,
};
use raftgrid_state_machine::views;

use crate::calls::{Caller, Request, Response};
use crate::digest::sha256;
use crate::executor::Work;
use crate::kv::queries;
use crate::node::LiveProcess;
use crate::ports::download_all;

/// Chunk size of an upload. It is small so that the few bytes uploaded here take several chunks.
const CHUNK_BYTES: usize = 64;

/// Serves a call on a replica. The answer appears in its `answers` later, or never. If this returns
/// work, the work blocks on other replicas, and the caller must run it as a job.
pub fn serve(live: &LiveProcess, caller: Caller, number: u64, request: Request) -> Option<Work> {
    let replica = &live.stepped.replica;
    let answers = Arc::clone(&live.answers);
    let respond = move |response| answers.lock().push((caller, number, response));
    match request {
        Request::Command(command) => replica.propose(
            vec![*command],
            Box::new(move |replies| {
                let reply = replies.and_then(only_reply);
                respond(Response::Command(reply));
            }),
        ),
        Request::Read(task) => replica.read(
            Freshness::Linearizable,
            Box::new(move |view| respond(Response::Read(view.and_then(|it| task_in(&it, &task))))),
        ),
        Request::Heartbeat(request) => replica.heartbeat(
            *request,
            Box::new(move |answer| respond(Response::Heartbeat(answer.map(Box::new)))),
        ),
        Request::Poll(request) => {
            replica.poll_task(request, Box::new(move |answer| respond(Response::Poll(answer))))
        }
        Request::NextShards(request) => {
            let done = move |answer: Result<_, _>| {
                respond(Response::NextShards(answer.map(Box::new)));
            };
            replica.next_shards(request, Box::new(done));
        }
        Request::Kv(query) => {
            let done = move |answer| respond(Response::Kv(answer));
            queries::serve(replica, &live.recent_events, query, Box::new(done));
        }
        Request::Model(query) => {
            return job(replica, move |it| respond(Response::Model(model(it, &query))));
        }
        Request::Download(id) => {
            return job(replica, move |it| respond(Response::Download(content(it, &id))));
        }
        Request::BeginChunk(request) => {
            return job(replica, move |replica| {
                let begun = replica.begin_chunk(&ports::Caller::default(), &request);
                respond(Response::ChunkBegun(begun.map(Box::new)));
            });
        }
        Request::Fragment { chunk, bytes, .. } => {
            let done = Box::new(move |uploaded| respond(upload_response(uploaded)));
            let purpose = Purpose::Fragment { chunk };
            return job(replica, move |replica| upload_in_chunks(replica, purpose, &bytes, done));
        }
        Request::Upload(upload) => {
            let (purpose, bytes) = *upload;
            let done = move |uploaded| respond(upload_response(uploaded));
            upload_in_chunks(replica, purpose, &bytes, Box::new(done));
        }
    }
    None
}

fn job(replica: &Arc<Replica>, work: impl FnOnce(&Replica) + Send + 'static) -> Option<Work> {
    let replica = Arc::clone(replica);
    Some(Box::new(move || work(&replica)))
}

/// Returns the bytes that `ArtifactService/Get` sends. Blocks.
pub fn content(replica: &Replica, artifact: &str) -> Result<Vec<u8>, CallError> {
    download_all(replica.open_content(artifact)?.as_mut())
}

fn only_reply(mut replies: Vec<CommandReply>) -> Result<Box<CommandReply>, CallError> {
    replies.pop().map(Box::new).ok_or_else(|| CallError::Internal("no reply".to_owned()))
}

fn task_in(view: &ports::ReadView, task: &str) -> Result<(Option<Box<TaskRow>>, u64), CallError> {
    let row = views::task_row(view.rows.as_ref(), task);
    let row = row.map_err(|error| CallError::Internal(error.to_string()))?;
    Ok((row.map(Box::new), view.position))
}

/// Returns the version and the bytes. Blocks.
fn model(replica: &Replica, query: &ModelQuery) -> Result<(u64, Vec<u8>), CallError> {
    let mut opened = replica.open_model(query)?;
    Ok((opened.head.version, download_all(opened.download.as_mut())?))
}

fn upload_response(uploaded: Result<Uploaded, CallError>) -> Response {
    match uploaded {
        Ok(Uploaded::Ack(ack)) => Response::Upload(Ok(Box::new(ack))),
        Ok(Uploaded::Artifact { artifact_id, .. } | Uploaded::Value { artifact_id, .. }) => {
            Response::Stored(artifact_id)
        }
        Ok(Uploaded::Fragment { is_chunk_stored }) => Response::FragmentStored(is_chunk_stored),
        Err(error) => Response::Upload(Err(error)),
    }
}

/// Uploads in chunks, as the `api` crate does. The part after the last chunk runs in a thread pool.
fn upload_in_chunks(
    replica: &Replica,
    purpose: Purpose,
    bytes: &[u8],
    done: ports::Callback<Uploaded>,
) {
    let total = bytes.len() as u64;
    let digest = sha256(bytes).to_vec();
    let begun = replica.begin_upload(&ports::Caller::default(), purpose, Some(total), Some(digest));
    let written = begun.and_then(|mut upload| {
        bytes.chunks(CHUNK_BYTES).try_for_each(|chunk| upload.write(chunk))?;
        Ok(upload)
    });
    match written {
        Ok(upload) => upload.finish(None, done),
        Err(error) => done(Err(error)),
    }
}
