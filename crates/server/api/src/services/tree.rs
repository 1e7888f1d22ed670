//! TreeService: writers and readers move the fragments of chunks by themselves.

use std::sync::Arc;

use raftgrid_proto::v1::*;
use raftgrid_replica::ports::{CallError, Download, Purpose, Uploaded, file_number};
use raftgrid_rpc::methods;
use raftgrid_state_machine::views;

use crate::calls::{find, propose, read, read_at};
use crate::context::Context;
use crate::failure::{Answer, Failure, invalid, not_found};
use crate::resources::resumable_uploads::Progress;
use crate::serving::router::Router;
use crate::serving::streams::{Incoming, Outgoing};
use crate::shared::Core;
use crate::transfers::chunks::{DownloadChunk, Received, UploadChunk, UploadHead, receive, send};
use crate::validation::validate;

pub(crate) fn register(router: Router) -> Router {
    router
        .unary(&methods::BEGIN_CHUNK, begin_chunk)
        .client_streaming(&methods::PUT_FRAGMENT, put_fragment)
        .unary(&methods::COMMIT_TREE, commit_tree)
        .unary(&methods::LOCATE_CHUNK, locate_chunk)
        .server_streaming(&methods::GET_FRAGMENT, get_fragment)
        .unary(&methods::MEET_PEERS, meet_peers)
}

async fn begin_chunk(
    core: Arc<Core>,
    context: Context,
    request: BeginChunkRequest,
) -> Answer<BeginChunkResponse> {
    validate::optional_name("task_id", &request.get_chunk().get_holder().task_id)?;
    let bytes = core.ports.bytes.clone();
    let caller = context.caller.clone();
    core.data_pool.run(move || bytes.begin_chunk(&caller, &request)).await?.map_err(Failure::from)
}

impl UploadChunk for FragmentPart {
    fn head(&mut self, _: &Context) -> Answer<UploadHead> {
        Ok(UploadHead {
            purpose: Purpose::Fragment { chunk: self.artifact_id },
            total_bytes: Some(self.total_bytes),
            digest: Vec::new(),
            checked: true,
        })
    }

    fn identity(&self) -> Option<Vec<u8>> {
        Some(format!("fragment {}", self.artifact_id).into_bytes())
    }

    fn offset(&self) -> u64 {
        self.offset
    }

    fn checksum(&self) -> u32 {
        self.crc32c
    }

    fn take(&mut self) -> Vec<u8> {
        self.take_data()
    }
}

async fn put_fragment(
    core: Arc<Core>,
    context: Context,
    mut stream: Incoming<FragmentPart>,
) -> (Incoming<FragmentPart>, Answer<PutFragmentResponse>) {
    let answer = async {
        // The id of a chunk is the position at which it was begun.
        read_at(&core, stream.peek().await?.map_or(0, |part| part.artifact_id)).await?;
        let mut response = PutFragmentResponse::new();
        match receive(&core, &context, &mut stream).await? {
            Received::Stored(Uploaded::Fragment { is_chunk_stored }) => {
                response.is_stored = is_chunk_stored;
            }
            Received::Progress(Progress::Partial(bytes)) => response.resume_offset = bytes,
            Received::Progress(_) | Received::Stored(_) => {}
        }
        Ok(response)
    }
    .await;
    (stream, answer)
}

async fn commit_tree(
    core: Arc<Core>,
    context: Context,
    request: CommitTree,
) -> Answer<PutArtifactResponse> {
    validate::artifact_name("name", &request.name)?;
    validate::optional_name("task_id", &request.get_holder().task_id)?;
    let digest = request.tree_digest.clone();
    let reply = propose(&core, &context, "", Command_oneof_kind::commit_tree(request)).await?;
    Ok(PutArtifactResponse {
        existing: reply.outcome == Outcome::EXISTING,
        version: reply.number,
        artifact_id: reply.id,
        digest,
        ..PutArtifactResponse::default()
    })
}

async fn locate_chunk(
    core: Arc<Core>,
    _: Context,
    request: LocateChunkRequest,
) -> Answer<ChunkLocation> {
    let id = request.artifact_id;
    let found = find(&core, |view| Ok(views::locate_chunk(&*view.rows, id)?)).await?;
    found.map(|(_, location)| location).ok_or_else(|| not_found("chunk", &id.to_string()))
}

async fn get_fragment(
    core: Arc<Core>,
    _: Context,
    range: FragmentRange,
    mut sink: Outgoing<ArtifactChunk>,
) -> (Outgoing<ArtifactChunk>, Answer<()>) {
    let FragmentRange { artifact_id, generation, fragment, start, end, .. } = range;
    if fragment > u8::MAX.into() || generation > u32::MAX.into() {
        return (sink, Err(invalid("fragment", "no chunk has such a fragment")));
    }
    let bytes = core.ports.bytes.clone();
    let open = move || {
        let whole = bytes.open_fragment(artifact_id, file_number(generation, fragment))?;
        Ok((Box::new(Beginning { whole, end }) as Box<dyn Download>, ArtifactChunk::new()))
    };
    let fill = |chunk, DownloadChunk { offset, data, crc32c }| ArtifactChunk {
        offset,
        data,
        crc32c,
        ..chunk
    };
    let answer = send(&core, &mut sink, start, open, fill).await;
    (sink, answer)
}

/// A download that ends early.
struct Beginning {
    whole: Box<dyn Download>,
    end: u64,
}

impl Download for Beginning {
    fn total_bytes(&self) -> u64 {
        self.end.min(self.whole.total_bytes())
    }

    fn digest(&self) -> [u8; 32] {
        self.whole.digest()
    }

    fn artifact_id(&self) -> u64 {
        self.whole.artifact_id()
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.whole.read_at(offset, buffer)
    }
}

async fn meet_peers(
    core: Arc<Core>,
    context: Context,
    request: MeetPeers,
) -> Answer<MeetPeersResponse> {
    validate::name("task_id", &request.task_id)?;
    if request.has_port() {
        propose(&core, &context, "", Command_oneof_kind::meet_peers(request.clone())).await?;
    }
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let peers = views::peers(&*view.rows, &request.task_id, request.lease_epoch)?;
    Ok(MeetPeersResponse { peers: peers.into(), ..MeetPeersResponse::default() })
}
