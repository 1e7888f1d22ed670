//! ArtifactService: uploads, downloads and names of artifacts.

use std::sync::Arc;

use protobuf::Message;
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::{ArtifactMeta, CallError, Purpose, Uploaded};
use raftgrid_rpc::methods;
use raftgrid_state_machine::Rows;

use crate::calls::{find, propose, read};
use crate::context::Context;
use crate::failure::{Answer, Failure, invalid, not_found};
use crate::serving::largest::with_largest;
use crate::serving::router::Router;
use crate::serving::streams::{Incoming, Outgoing};
use crate::shared::Core;
use crate::transfers::chunks::{
    DownloadChunk, Received, UploadChunk, UploadHead, digests_of, optional_digest, receive, send,
};
use crate::validation::validate;
use crate::views;

pub(crate) fn register(router: Router) -> Router {
    router
        .client_streaming(&methods::PUT_ARTIFACT, put)
        .server_streaming(&methods::GET_ARTIFACT, get)
        .unary(&methods::STAT_ARTIFACT, stat)
        .unary(&methods::LIST_ARTIFACTS, list)
        .unary(&methods::DELETE_ARTIFACT, delete)
        .unary(&methods::NAME_ARTIFACT, name)
        .unary(&methods::SHARE_ARTIFACT, share)
}

impl UploadChunk for PutArtifactChunk {
    fn head(&mut self, _: &Context) -> Answer<UploadHead> {
        validate::artifact_name("name", self.get_name())?;
        validate::optional_name("kind", self.get_kind())?;
        validate::optional_name("request_id", self.get_request_id())?;
        if !self.job_id.is_empty() {
            validate::name("job_id", &self.job_id)?;
            if self.kind != raftgrid_state_machine::SHARD_STATE_KIND {
                return Err(invalid("job_id", "is only for the state of a shard"));
            }
        }
        let blake3 = optional_digest("blake3", &self.blake3)?;
        let may_have_blake3 = self.name.is_empty() && (self.has_chunk() || !self.job_id.is_empty());
        if blake3.is_some() && !may_have_blake3 {
            return Err(invalid(
                "blake3",
                "is only for a chunk or a shard's state, without a name",
            ));
        }
        if self.get_keep() != 0 && !self.get_versioned() {
            return Err(invalid("keep", "requires `versioned`"));
        }
        Ok(UploadHead {
            purpose: Purpose::Artifact(ArtifactMeta {
                name: self.take_name(),
                kind: self.take_kind(),
                job_id: self.job_id.clone(),
                versioned: self.get_versioned(),
                keep: self.get_keep(),
                request_id: self.take_request_id(),
                blake3,
                chunk: self.chunk.take(),
            }),
            total_bytes: (self.get_total_bytes() > 0).then_some(self.get_total_bytes()),
            digest: self.take_digest(),
            checked: true,
        })
    }
    fn identity(&self) -> Option<Vec<u8>> {
        None
    }
    fn offset(&self) -> u64 {
        self.get_offset()
    }
    fn checksum(&self) -> u32 {
        self.get_crc32c()
    }
    fn take(&mut self) -> Vec<u8> {
        self.take_data()
    }
}

async fn put(
    core: Arc<Core>,
    context: Context,
    mut stream: Incoming<PutArtifactChunk>,
) -> (Incoming<PutArtifactChunk>, Answer<PutArtifactResponse>) {
    let answer = receive(&core, &context, &mut stream).await.and_then(|received| match received {
        Received::Stored(Uploaded::Artifact { artifact_id, digest, version, existing }) => {
            let mut response = PutArtifactResponse::new();
            response.set_artifact_id(artifact_id.to_string());
            response.set_digest(digest.to_vec());
            response.set_version(version);
            response.set_existing(existing);
            Ok(response)
        }
        Received::Stored(_) | Received::Progress(_) => Err(Failure::from(CallError::Internal(
            "the replica stored an artifact as something else".to_owned(),
        ))),
    });
    let answer = with_largest(&core, &context, answer).await;
    (stream, answer)
}

async fn get(
    core: Arc<Core>,
    context: Context,
    mut request: GetArtifactRequest,
    mut sink: Outgoing<ArtifactChunk>,
) -> (Outgoing<ArtifactChunk>, Answer<()>) {
    let artifact = request.take_artifact();
    let offset = request.get_offset();
    let answer = async {
        validate::artifact_reference("artifact", &artifact)?;
        find(&core, |view| views::artifact(&*view.rows, &artifact)).await?;
        let artifact = pin_to_group(&core, &context, artifact).await?;
        let bytes = core.ports.bytes.clone();
        let open = move || {
            let download = match request.raw {
                true => bytes.open_artifact(&artifact)?,
                false => bytes.open_content(&artifact)?,
            };
            let (digest, blake3) = digests_of(download.as_ref());
            let head = ArtifactChunk {
                total_bytes: download.total_bytes(),
                digest,
                blake3,
                artifact_id: download.artifact_id().to_string(),
                ..ArtifactChunk::default()
            };
            Ok((download, head))
        };
        let fill = |chunk, DownloadChunk { offset, data, crc32c }| ArtifactChunk {
            offset,
            data,
            crc32c,
            ..chunk
        };
        send(&core, &mut sink, offset, open, fill).await
    }
    .await;
    (sink, answer)
}

/// For a caller that sees one group, replaces a name with the id of that group's artifact. Another
/// group could take the name before the download opens it.
async fn pin_to_group(core: &Core, context: &Context, artifact: String) -> Answer<String> {
    if context.group().is_none() {
        return Ok(artifact);
    }
    let view = read(core, Consistency::LOCAL).await?;
    let info = views::artifact(&*view.rows, &artifact)?;
    let info = info.filter(|info| may_read(context, &*view.rows, info));
    info.map(|info| info.artifact_id).ok_or_else(|| not_found("artifact", &artifact))
}

fn may_read(context: &Context, rows: &dyn Rows, info: &ArtifactInfo) -> bool {
    let is_shared = |group| views::is_shared(rows, info, group).unwrap_or(false);
    context.sees(&info.principal) || context.group().is_some_and(is_shared)
}

async fn stat(
    core: Arc<Core>,
    _: Context,
    request: StatArtifactRequest,
) -> Answer<StatArtifactResponse> {
    validate::artifact_reference("artifact", request.get_artifact())?;
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let mut response = StatArtifactResponse::new();
    if let Some(info) = views::artifact(&*view.rows, request.get_artifact())? {
        response.set_artifact(info);
        response.set_found(true);
    }
    Ok(response)
}

/// The state machine resolves the name, so that a retry gets the same answer.
async fn delete(
    core: Arc<Core>,
    context: Context,
    mut request: DeleteArtifactRequest,
) -> Answer<DeleteArtifactResponse> {
    validate::artifact_reference("artifact", request.get_artifact())?;
    validate::optional_name("request_id", request.get_request_id())?;
    let artifact = request.take_artifact();
    let all = request.get_all();
    let kind = Command_oneof_kind::remove_artifact(RemoveArtifact {
        artifact,
        all,
        ..RemoveArtifact::default()
    });
    let reply = propose(&core, &context, request.get_request_id(), kind).await?;
    let mut response = DeleteArtifactResponse::new();
    response.set_artifact_id(reply.get_id().to_owned());
    response.set_versions(reply.get_number());
    Ok(response)
}

async fn name(
    core: Arc<Core>,
    context: Context,
    mut request: NameArtifactRequest,
) -> Answer<NameArtifactResponse> {
    validate::artifact_reference("artifact", request.get_artifact())?;
    validate::name("name", request.get_name())?;
    validate::optional_name("request_id", request.get_request_id())?;
    let kind = Command_oneof_kind::name_artifact(NameArtifact {
        from: request.take_artifact(),
        name: request.take_name(),
        keep: request.get_keep(),
        ..NameArtifact::default()
    });
    let reply = propose(&core, &context, request.get_request_id(), kind).await?;
    let mut response = NameArtifactResponse::new();
    response.set_artifact_id(reply.get_id().to_owned());
    response.set_version(reply.get_number());
    response.set_existing(reply.get_outcome() == Outcome::EXISTING);
    Ok(response)
}

async fn share(
    core: Arc<Core>,
    context: Context,
    request: ShareArtifact,
) -> Answer<ShareArtifactResponse> {
    validate::name("name", &request.name)?;
    let reply = propose(&core, &context, "", Command_oneof_kind::share_artifact(request)).await?;
    let corrupt = |error| CallError::Internal(format!("the reply does not decode: {error}"));
    Ok(ShareArtifactResponse::parse_from_bytes(&reply.data).map_err(corrupt)?)
}

async fn list(
    core: Arc<Core>,
    context: Context,
    request: ListArtifactsRequest,
) -> Answer<ListArtifactsResponse> {
    let view = read(&core, Consistency::LINEARIZABLE).await?;
    let mut response = ListArtifactsResponse::new();
    if request.get_usage() {
        let mut usage = views::artifact_usage(&*view.rows)?;
        // The row of a replica counts the artifacts of all groups.
        usage.retain(|row| {
            context.group().is_none() || (row.node_id == 0 && context.sees(&row.principal))
        });
        response.set_usage(usage.into());
        return Ok(response);
    }
    if !request.get_name().is_empty() {
        validate::name("name", request.get_name())?;
        let mut versions = views::artifact_versions(&*view.rows, request.get_name())?;
        versions.retain(|info| may_read(&context, &*view.rows, info));
        response.set_artifacts(versions.into());
        return Ok(response);
    }
    let (artifacts, next) = views::artifacts(
        &*view.rows,
        context.group(),
        validate::page(request.get_limit()),
        request.get_page_token(),
        request.newest_first,
    )?;
    response.set_artifacts(artifacts.into());
    response.set_next_page_token(next);
    Ok(response)
}
