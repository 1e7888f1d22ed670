//! Loads the certificates of this replica.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use raftgrid_replica_settings::StartupConfig;
use raftgrid_rpc::tls::{Tls, TlsFile};
use slog::{Logger, warn};

/// Reads and checks the files, if there are any.
pub(crate) fn load(config: &StartupConfig, logger: &Logger) -> Result<Option<Arc<Tls>>> {
    let Some(files) = &config.tls else { return Ok(None) };
    // This is no error, because secrets that are mounted into a container are often readable.
    if std::fs::metadata(&files.key).is_ok_and(|found| found.permissions().mode() & 0o077 != 0) {
        warn!(
            logger,
            "private key is readable by others, chmod 600 it";
            "file" => files.key.display().to_string()
        );
    }
    let load = if config.access.client_tls { Tls::load_for_clients } else { Tls::load };
    load(files.clone(), &config.cluster_name, config.membership.node, logger.clone())
        .map(Some)
        .map_err(|error| {
            let key = match error.file {
                TlsFile::Certificate => "tls.cert",
                TlsFile::Key => "tls.key",
                TlsFile::Authorities => "tls.ca",
                TlsFile::ClientAuthorities => "tls.client_ca",
            };
            anyhow!("failed to use `{key}` = `{}`: {}", error.path.display(), error.cause)
        })
}
