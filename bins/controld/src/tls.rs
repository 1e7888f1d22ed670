//! The certificates of this replica, as configured.

use std::sync::Arc;

use anyhow::Result;
use raftgrid_config::{Settings, SettingsError};
use raftgrid_raft_driver::NodeId;
use raftgrid_rpc::tls::{can_be_certified, Tls, TlsFile, TlsFiles};
use slog::{warn, Logger};

const CERT: &str = "tls.cert";
const KEY: &str = "tls.key";
const CA: &str = "tls.ca";
const CLIENT_CA: &str = "tls.client_ca";

/// The configured files, which have not been read yet.
#[derive(Debug)]
pub(crate) struct TlsPlan {
    files: TlsFiles,
    cluster_name: String,
    node: NodeId,
    /// Whether the client port uses them, too.
    for_clients: bool,
}

/// Whether the Raft port uses certificates.
pub(crate) fn given(settings: &Settings) -> bool {
    [CERT, KEY, CA].into_iter().any(|key| path(settings, key).is_some())
}

fn path<'a>(settings: &'a Settings, key: &str) -> Option<&'a str> {
    settings.get(key).filter(|path| !path.is_empty())
}

/// Checks the settings. All three files must be set, or none.
pub(crate) fn plan(
    settings: &Settings,
    node: NodeId,
    cluster_name: &str,
    for_clients: bool,
) -> Result<Option<TlsPlan>, SettingsError> {
    let keys = [CERT, KEY, CA];
    let Some(first) = keys.into_iter().chain([CLIENT_CA]).find(|key| path(settings, key).is_some()) else {
        return Ok(None);
    };
    if let Some(missing) = keys.into_iter().find(|key| path(settings, key).is_none()) {
        return Err(settings
            .bad(first, format!("it needs `{missing}`, too: certificate, key and authority must be set together")));
    }
    if !can_be_certified(cluster_name) {
        let cause = "with certificates, use at most 63 letters, digits, `-` and `_`, since they contain the name";
        return Err(settings.bad("cluster_name", cause));
    }
    let file = |key| path(settings, key).unwrap_or_default().into();
    let client_authorities = path(settings, CLIENT_CA).map(Into::into);
    let files = TlsFiles { certificate: file(CERT), key: file(KEY), authorities: file(CA), client_authorities };
    Ok(Some(TlsPlan { files, cluster_name: cluster_name.to_owned(), node, for_clients }))
}

impl TlsPlan {
    /// Reads and checks the files.
    pub(crate) fn load(&self, logger: &Logger) -> Result<Arc<Tls>> {
        self.warn_if_key_is_readable(logger);
        let load = if self.for_clients { Tls::load_for_clients } else { Tls::load };
        load(self.files.clone(), &self.cluster_name, self.node, logger.clone()).map_err(|error| {
            let key = match error.file {
                TlsFile::Certificate => CERT,
                TlsFile::Key => KEY,
                TlsFile::Authorities => CA,
                TlsFile::ClientAuthorities => CLIENT_CA,
            };
            anyhow::anyhow!("failed to use `{key}` = `{}`: {}", error.path.display(), error.cause)
        })
    }

    /// Warns if other users can read the private key. This is no error, because secrets that are
    /// mounted into a container are often readable.
    fn warn_if_key_is_readable(&self, logger: &Logger) {
        use std::os::unix::fs::PermissionsExt;
        let key = &self.files.key;
        if std::fs::metadata(key).is_ok_and(|found| found.permissions().mode() & 0o077 != 0) {
            warn!(logger, "private key is readable by others, chmod 600 it"; "file" => key.display().to_string());
        }
    }
}
