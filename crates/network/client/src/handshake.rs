//! Recognizes why a connection failed before its first call. gRPC says so only in a text.

use crate::error::ClientError;

/// A mismatch between the client's access file and a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeProblem {
    /// The certificate can't be verified.
    #[error(
        "the replica's certificate has expired, or the authority in the access file didn't sign it"
    )]
    Authority,
    /// The certificate lacks the name `api.CLUSTER`.
    #[error("the replica's certificate is not for the cluster that the access file names")]
    ClusterName,
    /// The client wants TLS, and the port has none.
    #[error("the access file has an authority, but the port has no TLS")]
    PortWithoutTls,
    /// A proxy in front of a stopped replica does the same.
    #[error("the port closes new connections, as a port with TLS does for a client without it")]
    Closed,
}

impl ClientError {
    /// Returns `None` unless the call failed because the client and the port don't match.
    pub fn handshake_problem(&self) -> Option<HandshakeProblem> {
        let Self::Unavailable { cause, .. } = self else { return None };
        let cause = cause.strip_prefix("failed to connect to all addresses")?;
        let signs = [
            ("CERTIFICATE_VERIFY_FAILED", HandshakeProblem::Authority),
            ("is not in peer certificate", HandshakeProblem::ClusterName),
            ("WRONG_VERSION_NUMBER", HandshakeProblem::PortWithoutTls),
            ("Socket closed", HandshakeProblem::Closed),
            ("Connection reset by peer", HandshakeProblem::Closed),
        ];
        signs.into_iter().find(|(sign, _)| cause.contains(sign)).map(|(_, problem)| problem)
    }
}
