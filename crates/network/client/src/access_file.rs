//! Access files: all that a user, a worker or a task needs to call a cluster.

use std::io::Read;
use std::path::{Path, PathBuf};

use raftgrid_rpc::tls::{Trust, TrustError};
use raftgrid_rpc::token::{MalformedToken, Token};
use serde::{Deserialize, Serialize};

use crate::config::ClientConfig;

/// Bytes of an access file or a token file.
const FILE_BYTES_MAX: u64 = 2 << 20;

/// In a worker's directory: an access file with the worker's token, and its `node_id`.
pub const WORKER_IDENTITY_FILE: &str = "identity.json";

/// The content of an access file. docs/reference/access.md describes the format.
#[derive(Clone, Debug, Default)]
pub struct AccessFile {
    /// host:port of replicas.
    pub endpoints: Vec<String>,
    /// `None`: the client ports have no TLS.
    pub trust: Option<Trust>,
    /// Proves who the caller is. Without TLS, it is sent only to loopback addresses.
    pub token: Option<Token>,
    /// A file with the token, instead of `token`. Another program can keep a fresh JWT there.
    pub token_file: Option<PathBuf>,
}

/// Never contains a token.
#[derive(Debug, thiserror::Error)]
#[error("failed to use the access file {name}: {cause}")]
pub struct AccessFileError {
    /// The file's path.
    pub name: String,
    /// What is wrong with the file.
    pub cause: AccessProblem,
}

/// What is wrong with an access file.
#[derive(Debug, thiserror::Error)]
pub enum AccessProblem {
    /// The file can't be read.
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    /// The file isn't a JSON object with the known fields.
    #[error("line {line} is not the JSON of `gridctl user add` or `gridctl node invite --out`")]
    NotJson {
        /// Counts from 1.
        line: usize,
    },
    /// The list of endpoints is empty, or has something else than host:port.
    #[error("`endpoints` must be a list of HOST:PORT")]
    Endpoints,
    /// The authority or the cluster's name is invalid.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// The token is empty, too long, or has spaces.
    #[error(transparent)]
    Token(#[from] MalformedToken),
    /// A worker got the token of a user or of another worker to join with.
    #[error("its token is not an invitation; get one with `gridctl node invite --out FILE`")]
    NoInvitation,
    /// The identity file of a worker lacks its name.
    #[error("it has no `node_id`; delete it, and start the worker with --join")]
    NoNodeId,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Json {
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    endpoints: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_id: Option<String>,
}

impl AccessFile {
    /// Reads a file, or standard input if `path` is `-`.
    pub fn read(path: &Path) -> Result<Self, AccessFileError> {
        read_text(path)
            .and_then(|text| Self::parse(&text))
            .map_err(|cause| AccessFileError { name: path.display().to_string(), cause })
    }

    fn parse(text: &str) -> Result<Self, AccessProblem> {
        // The message of serde could quote the token.
        let json: Json = serde_json::from_str(text)
            .map_err(|error| AccessProblem::NotJson { line: error.line().max(1) })?;
        let trust = json
            .ca
            .map(|ca| Trust::new(json.cluster.as_deref().unwrap_or_default(), &ca))
            .transpose()?;
        let token = json.token.as_deref().map(Token::parse).transpose()?;
        ClientConfig::new(&json.endpoints)
            .check_endpoints()
            .map_err(|_| AccessProblem::Endpoints)?;
        Ok(Self { endpoints: json.endpoints, trust, token, token_file: json.token_file })
    }

    /// Returns the content of the file, with the token.
    pub fn to_json(&self) -> String {
        self.to_json_with(None)
    }

    /// Returns the content of [`WORKER_IDENTITY_FILE`].
    pub fn to_worker_identity(&self, node_id: &str) -> String {
        self.to_json_with(Some(node_id.to_owned()))
    }

    fn to_json_with(&self, node_id: Option<String>) -> String {
        let json = Json {
            node_id,
            cluster: self.trust.as_ref().map(|trust| trust.cluster_name().to_owned()),
            endpoints: self.endpoints.clone(),
            ca: self.trust.as_ref().map(|trust| trust.authorities().to_owned()),
            token: self.token.as_ref().map(|token| token.expose().to_owned()),
            token_file: self
                .token_file
                .as_ref()
                .map(|path| path.to_string_lossy().into_owned().into()),
        };
        serde_json::to_string_pretty(&json).expect("it has only strings") + "\n"
    }

    /// Returns the default settings of a client with this access. Reads `token_file`.
    pub fn client_config(&self) -> Result<ClientConfig, AccessFileError> {
        let from_file = self.token_file.as_deref().map(|path| {
            let token = read_text(path).and_then(|text| Ok(Token::parse(&text)?));
            token.map_err(|cause| AccessFileError {
                name: format!("with the token in {}", path.display()),
                cause,
            })
        });
        let token = from_file.transpose()?.or_else(|| self.token.clone());
        Ok(ClientConfig { trust: self.trust.clone(), token, ..ClientConfig::new(&self.endpoints) })
    }
}

fn read_text(path: &Path) -> Result<String, AccessProblem> {
    let source: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(path)?),
    };
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned())
}

#[cfg(test)]
mod tests {
    use raftgrid_rpc::token::TokenKind;

    use super::*;

    #[test]
    fn a_file_keeps_its_token_and_no_error_shows_it() {
        let token = Token::generate(TokenKind::User);
        let file = AccessFile {
            endpoints: vec!["a:1".to_owned()],
            token: Some(token.clone()),
            ..AccessFile::default()
        };
        let config = AccessFile::parse(&file.to_json())
            .expect("valid")
            .client_config()
            .expect("it has its token");
        assert_eq!(config.token.as_ref().map(Token::expose), Some(token.expose()));
        assert!(!format!("{config:?} {file:?}").contains("rgu_"));
        let secret = token.expose();
        for wrong in [
            format!("{secret:?}"),
            format!(r#"{{"endpoints": "{secret}"}}"#),
            format!(r#"{{"endpoints": ["{secret}"]}}"#),
        ] {
            assert!(!AccessFile::parse(&wrong).expect_err("invalid").to_string().contains("rgu_"));
        }
    }
}
