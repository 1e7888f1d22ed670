//! What a worker knows about its cluster when it starts: from its settings, its join file and the
//! identity that an earlier start has stored.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raftgrid_client::{
    AccessFile, AccessFileError, AccessProblem, ClientConfig, WORKER_IDENTITY_FILE,
};
use raftgrid_rpc::channel::is_loopback;
use raftgrid_rpc::tls::Trust;
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_worker::WorkerConfig;
use serde_json::Value;
use slog::{Logger, warn};

use crate::discovery::Hints;
use crate::error::RunError;

/// The settings from which `Access` is made.
#[derive(Clone, Debug, Default)]
pub struct AccessOptions {
    pub endpoints: Vec<String>,
    /// If not, `endpoints` is a default, and those of a file replace it.
    pub endpoints_given: bool,
    /// If not, the node id is a default, and the stored one replaces it.
    pub node_id_given: bool,
    /// An access file with an invitation; `-` is standard input.
    pub join: Option<PathBuf>,
}

/// What allows a worker to register a token.
pub(crate) enum Invitation {
    Token(Token),
    /// The replicas are on this machine, and admit the worker's user without a token.
    SameUser,
}

/// How a worker reaches its cluster and proves who it is.
pub struct Access {
    pub(crate) node_id: String,
    pub(crate) endpoints: Vec<String>,
    /// Members that `endpoints` lacks.
    further_replicas: Mutex<Vec<String>>,
    trust: Mutex<Option<Trust>>,
    /// The worker's token from an earlier start.
    pub(crate) stored: Option<Token>,
    pub(crate) invitation: Option<Invitation>,
    pub(crate) hints: Option<Hints>,
    has_default_endpoints: bool,
}

impl Access {
    /// Reads the files. Writes nothing and calls no replica.
    pub fn read(
        config: &WorkerConfig,
        options: &AccessOptions,
        logger: &Logger,
    ) -> Result<Self, RunError> {
        let path = config.dir.join(WORKER_IDENTITY_FILE);
        let identity = path.exists().then(|| read_identity(&path)).transpose()?;
        let join = match options.join.as_deref().map(read_join).transpose() {
            Err(error) if identity.is_some() => {
                warn!(
                    logger,
                    "ignoring the join file, because this worker has an identity";
                    "cause" => %error
                );
                None
            }
            other => other?,
        };
        let file = join.as_ref().or(identity.as_ref().map(|(_, stored)| stored));
        let endpoints = file
            .filter(|_| !options.endpoints_given)
            .map_or(&options.endpoints, |it| &it.endpoints)
            .clone();
        let has_default_endpoints = file.is_none() && !options.endpoints_given;
        ClientConfig::new(&endpoints).check_endpoints()?;
        let trust = file.and_then(|it| it.trust.clone());
        let is_local = trust.is_none() && endpoints.iter().all(|endpoint| is_loopback(endpoint));
        let invitation = match join.and_then(|it| it.token) {
            Some(token) => Some(Invitation::Token(token)),
            // Tasks of another user can't call the replicas without tokens.
            None => (is_local && config.task_user.is_some()).then_some(Invitation::SameUser),
        };
        let (node_id, stored) = match identity {
            // The token is bound to the node id, so a new host name must not change it.
            Some((node_id, stored)) if !options.node_id_given || node_id == config.node_id => {
                (node_id, stored.token)
            }
            Some((node_id, _)) if invitation.is_none() => {
                return Err(RunError::Renamed { path, node_id });
            }
            _ => (config.node_id.clone(), None),
        };
        Ok(Self {
            node_id,
            endpoints,
            further_replicas: Mutex::default(),
            trust: Mutex::new(trust),
            stored,
            invitation,
            hints: None,
            has_default_endpoints,
        })
    }

    /// Lets the worker follow replicas that move. Its tasks then get the current endpoints.
    pub fn with_hints(mut self, hints: Hints) -> Self {
        self.hints = Some(hints);
        self
    }

    /// Whether neither the settings nor a file name a replica.
    pub fn has_default_endpoints(&self) -> bool {
        self.has_default_endpoints
    }

    /// Returns the name in the join file or the identity file. They have one only with TLS.
    pub fn cluster_name(&self) -> Option<String> {
        self.trust.lock().as_ref().map(|trust| trust.cluster_name().to_owned())
    }

    /// Returns the settings of a client without a token.
    pub(crate) fn client_config(&self) -> ClientConfig {
        ClientConfig { trust: self.trust.lock().clone(), ..ClientConfig::new(&self.endpoints) }
    }

    /// Returns the endpoints of the start, and then the replicas that have joined since.
    pub(crate) fn known_endpoints(&self) -> Vec<String> {
        [self.endpoints.as_slice(), &self.further_replicas.lock()].concat()
    }

    /// Notes the client addresses of all members. Returns whether `known_endpoints` has changed.
    pub(crate) fn learn(&self, members: &[String]) -> bool {
        let further = members.iter().filter(|it| !self.endpoints.contains(it));
        let further: Vec<String> = further.cloned().collect();
        let is_valid = further.is_empty() || ClientConfig::new(&further).check_endpoints().is_ok();
        let mut known = self.further_replicas.lock();
        let is_new = is_valid && *known != further;
        if is_new {
            *known = further;
        }
        is_new
    }

    /// Returns an access file with this token. `current` replaces the endpoints.
    pub(crate) fn file_with(&self, token: Token, current: Option<Vec<String>>) -> AccessFile {
        let endpoints = current.unwrap_or_else(|| self.known_endpoints());
        let trust = self.trust.lock().clone();
        AccessFile { endpoints, trust, token: Some(token), ..AccessFile::default() }
    }

    /// Takes over the authorities of the identity file, and returns them if they have changed. A
    /// running worker never turns TLS on or off.
    pub(crate) fn reload_trust(&self, path: &Path) -> Result<Option<Trust>, AccessFileError> {
        let stored = AccessFile::read(path)?.trust;
        let mut trust = self.trust.lock();
        if trust.is_none() || stored.is_none() || *trust == stored {
            return Ok(None);
        }
        trust.clone_from(&stored);
        Ok(stored)
    }

    /// Replaces the identity file durably.
    pub(crate) fn store(&self, path: &Path, token: &Token) -> io::Result<()> {
        let text = self.file_with(token.clone(), None).to_worker_identity(&self.node_id);
        raftgrid_os::durable::replace_private(path, text.as_bytes())
    }
}

fn read_config(path: &Path) -> Result<ClientConfig, AccessFileError> {
    AccessFile::read(path)?.client_config()
}

/// Accepts an invitation, a file without a token, and the admin.json of a replica with its own
/// worker.
fn read_join(path: &Path) -> Result<ClientConfig, AccessFileError> {
    let config = read_config(path)?;
    match config.token.as_ref().map(Token::kind) {
        None | Some(Some(TokenKind::Invitation | TokenKind::Host)) => Ok(config),
        Some(_) => Err(AccessFileError {
            name: path.display().to_string(),
            cause: AccessProblem::NoInvitation,
        }),
    }
}

/// Returns the node id and the rest of the file.
fn read_identity(path: &Path) -> Result<(String, ClientConfig), AccessFileError> {
    let config = read_config(path)?;
    let json: Option<Value> =
        std::fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    match json.as_ref().and_then(|json| json["node_id"].as_str()) {
        Some(node_id) => Ok((node_id.to_owned(), config)),
        None => Err(AccessFileError {
            name: path.display().to_string(),
            cause: AccessProblem::NoNodeId,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(dir: &Path, node_id: &str, options: &AccessOptions) -> Result<Access, RunError> {
        Access::read(
            &WorkerConfig::new(node_id, dir, "shim"),
            options,
            &Logger::root(slog::Discard, slog::o!()),
        )
    }

    /// Writes a join file with this endpoint, and returns options that use it.
    fn invited(dir: &Path, endpoint: &str) -> AccessOptions {
        let path = dir.join("join.json");
        let token = Some(Token::generate(TokenKind::Invitation));
        let file =
            AccessFile { endpoints: vec![endpoint.to_owned()], token, ..AccessFile::default() };
        std::fs::write(&path, file.to_json()).expect("writable");
        AccessOptions {
            join: Some(path),
            endpoints: vec!["default:1".to_owned()],
            ..AccessOptions::default()
        }
    }

    /// Returns the directory of the worker `old`, which has joined at `first:1`.
    fn joined() -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a folder");
        let access = read(dir.path(), "old", &invited(dir.path(), "first:1")).expect("valid");
        access
            .store(&dir.path().join(WORKER_IDENTITY_FILE), &Token::generate(TokenKind::Worker))
            .expect("writable");
        dir
    }

    #[test]
    fn endpoints_come_from_the_settings_then_the_join_file_then_the_identity() {
        let dir = joined();
        let endpoints =
            |options: &AccessOptions| read(dir.path(), "old", options).expect("valid").endpoints;
        let options = invited(dir.path(), "second:1");
        assert_eq!(
            endpoints(&AccessOptions { endpoints_given: true, ..options.clone() }),
            ["default:1"]
        );
        assert_eq!(endpoints(&options), ["second:1"]);
        std::fs::remove_file(dir.path().join("join.json")).expect("there");
        assert_eq!(endpoints(&options), ["first:1"]);
        assert!(
            read(&dir.path().join("new"), "new", &options).is_err(),
            "a new worker needs its join file"
        );
    }

    #[test]
    fn the_file_of_a_user_is_no_invitation() {
        let dir = tempfile::tempdir().expect("a folder");
        let options = invited(dir.path(), "first:1");
        let token = Some(Token::generate(TokenKind::User));
        let file =
            AccessFile { endpoints: vec!["first:1".to_owned()], token, ..AccessFile::default() };
        std::fs::write(dir.path().join("join.json"), file.to_json()).expect("writable");
        assert!(
            read(dir.path(), "new", &options)
                .is_err_and(|error| error.to_string().contains("not an invitation"))
        );
    }

    #[test]
    fn a_worker_keeps_its_name_unless_it_is_given_another_and_an_invitation() {
        let dir = joined();
        let name_and_token = |options: AccessOptions| {
            read(dir.path(), "new", &options)
                .map(|access| (access.node_id, access.stored.is_some()))
                .ok()
        };
        assert_eq!(name_and_token(AccessOptions::default()), Some(("old".to_owned(), true)));
        assert_eq!(
            name_and_token(AccessOptions { node_id_given: true, ..AccessOptions::default() }),
            None
        );
        let renamed = AccessOptions { node_id_given: true, ..invited(dir.path(), "first:1") };
        assert_eq!(name_and_token(renamed), Some(("new".to_owned(), false)));
    }
}
