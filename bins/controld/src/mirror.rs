//! Connects the mirror to the artifacts of this replica.

use std::sync::Arc;

use anyhow::Result;
use raftgrid_base::BoxError;
use raftgrid_mirror::{Artifact, ArtifactStatus, Body, Config, Mirror, Source};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use raftgrid_raft_driver::Role;
use raftgrid_replica::Replica;
use raftgrid_replica::ports::Download;
use raftgrid_replica_settings::MirrorTarget;
use raftgrid_state_machine::views;
use raftgrid_telemetry::Registry;
use slog::{Logger, info};

pub(crate) fn start(
    target: &MirrorTarget,
    cluster_id: &str,
    replica: &Arc<Replica>,
    registry: &Registry,
    logger: &Logger,
) -> Result<Mirror> {
    let config = Config {
        address: target.address.clone(),
        reach: target.reach.clone(),
        cluster_id: cluster_id.to_owned(),
        node: replica.node(),
        bytes_per_second: target.bytes_per_second,
        without_kinds: target.without_kinds.clone(),
    };
    let source = ReplicaArtifacts { replica: replica.clone() };
    let mirror = Mirror::start(config, Box::new(source), registry, logger)?;
    info!(logger, "mirroring artifacts while this replica leads"; "to" => &target.url);
    Ok(mirror)
}

/// The artifacts in this replica's applied state.
struct ReplicaArtifacts {
    replica: Arc<Replica>,
}

impl Source for ReplicaArtifacts {
    fn leads(&self) -> bool {
        self.replica.handle().status().role == Role::Leader
    }

    fn rows(&self, from: u64, most: usize) -> Result<Vec<(u64, ArtifactStatus)>, BoxError> {
        let view = self.replica.view();
        let mut found = Vec::new();
        views::artifact_rows_from(view.rows.as_ref(), from, |row| {
            found.push((row.artifact_id, artifact_state(&row, None)));
            found.len() < most
        })?;
        Ok(found)
    }

    fn row(&self, artifact_id: u64) -> Result<ArtifactStatus, BoxError> {
        let view = self.replica.view();
        let rows = view.rows.as_ref();
        let Some(row) = views::artifact_row(rows, artifact_id)? else {
            return Ok(ArtifactStatus::Gone);
        };
        Ok(artifact_state(&row, views::model_version_of(rows, &row)?))
    }

    fn open(&self, artifact_id: u64) -> Result<Box<dyn Body>, BoxError> {
        Ok(Box::new(Verified(self.replica.open_for_export(artifact_id)?)))
    }
}

fn artifact_state(row: &ArtifactRow, model_version: Option<u64>) -> ArtifactStatus {
    match row.state {
        ArtifactState::ARTIFACT_DELETING => ArtifactStatus::Gone,
        // A tree is copied as a tar file, which needs no cluster to be read. Its root page is a
        // chunk until the commit.
        _ if row.get_chunk().is_root => ArtifactStatus::Begun,
        _ if row.has_chunk() => ArtifactStatus::Gone,
        ArtifactState::ARTIFACT_BEGUN => ArtifactStatus::Begun,
        ArtifactState::ARTIFACT_COMMITTED => ArtifactStatus::Committed(Artifact {
            artifact_id: row.artifact_id,
            name: row.name.clone(),
            kind: row.kind.clone(),
            job_id: row.job_id.clone(),
            model_version,
            total_bytes: row.content_bytes(),
            digest: row.digest.as_slice().try_into().ok(),
        }),
    }
}

/// Reads an artifact from the replica's own disk or other replicas. The replica verifies each
/// block.
struct Verified(Box<dyn Download>);

impl Body for Verified {
    fn total_bytes(&self) -> u64 {
        self.0.total_bytes()
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, BoxError> {
        Ok(self.0.read_at(offset, buffer)?)
    }
}
