//! Passes a call to the ports of a replica, and queues the replica's answer.

use std::sync::Arc;

use raftgrid_proto::v1::CommandReply;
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
            Box::new(move |view| {
                let read = view.and_then(|view| {
                    let row = views::task_row(view.rows.as_ref(), &task);
                    let row = row.map_err(|error| CallError::Internal(error.to_string()))?;
                    Ok((row.map(Box::new), view.position))
                });
                respond(Response::Read(read));
            }),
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
            let replica = Arc::clone(replica);
            return Some(Box::new(move || respond(Response::Model(model(&replica, &query)))));
        }
        Request::Download(id) => {
            let replica = Arc::clone(replica);
            return Some(Box::new(move || {
                let opened = replica.open_artifact(&id);
                respond(Response::Download(opened.and_then(|mut it| download_all(it.as_mut()))));
            }));
        }
        Request::Upload(upload) => {
            let (purpose, bytes) = *upload;
            let done = move |uploaded| respond(upload_response(uploaded));
            upload_in_chunks(replica, purpose, &bytes, Box::new(done));
        }
    }
    None
}

fn only_reply(mut replies: Vec<CommandReply>) -> Result<Box<CommandReply>, CallError> {
    replies.pop().map(Box::new).ok_or_else(|| CallError::Internal("no reply".to_owned()))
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
