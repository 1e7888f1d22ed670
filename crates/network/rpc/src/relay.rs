//! What the HTTP API tells its own replica about the client of a call.
//!
//! The metadata is `SECRET PEER ADMISSION`. Only this process knows the secret, so no other caller
//! can choose its address or its role.

use std::net::SocketAddr;
use std::sync::LazyLock;

use grpcio::RpcContext;
use protobuf::ProtobufEnum;
use raftgrid_base::hex;
use raftgrid_proto::v1::{AccessRole, ProofKind};

use crate::tls::Fingerprint;
use crate::token::{Token, TokenKind};

pub const METADATA_KEY: &str = "raftgrid-relay-bin";
const REFUSED: &str = "refused";
const CERTIFICATE: &str = "certificate";

static SECRET: LazyLock<Token> = LazyLock::new(|| Token::generate(TokenKind::Host));

/// What a client is without a token.
#[derive(Debug, PartialEq, Eq)]
pub enum Admission {
    Role(ProofKind, AccessRole),
    /// The user that has this certificate, if there is one.
    Certificate(Fingerprint),
    /// With the reason.
    Refused(String),
}

#[derive(Debug, PartialEq, Eq)]
pub struct Relayed {
    /// The client's address, in the form of `RpcContext::peer`.
    pub peer: String,
    pub admission: Admission,
}

impl Relayed {
    pub fn new(peer: SocketAddr, admission: Admission) -> Self {
        Self { peer: format!("ipv{}:{peer}", if peer.is_ipv4() { 4 } else { 6 }), admission }
    }

    /// Returns the value for `METADATA_KEY`. Never send it to another process.
    pub fn to_metadata(&self) -> String {
        let admission = match &self.admission {
            Admission::Role(proof, role) => format!("{} {}", proof.value(), role.value()),
            Admission::Certificate(fingerprint) => {
                format!("{CERTIFICATE} {}", hex::encode(&fingerprint.0))
            }
            Admission::Refused(why) => format!("{REFUSED} {why}"),
        };
        format!("{} {} {admission}", SECRET.expose(), self.peer)
    }

    /// Returns `None` for a direct call. Forged metadata admits no call.
    pub fn from_rpc(ctx: &RpcContext<'_>) -> Option<Self> {
        let (_, value) = ctx.request_headers().iter().find(|(key, _)| *key == METADATA_KEY)?;
        let forged = || Self {
            peer: ctx.peer(),
            admission: Admission::Refused(format!("the metadata {METADATA_KEY} is forged")),
        };
        Some(Self::parse(&String::from_utf8_lossy(value)).unwrap_or_else(forged))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.splitn(4, ' ');
        if !Token::parse(words.next()?).ok()?.has_sha256(&SECRET.sha256()) {
            return None;
        }
        let peer = words.next()?.to_owned();
        let admission = match (words.next()?, words.next()?) {
            (REFUSED, why) => Admission::Refused(why.to_owned()),
            (CERTIFICATE, digits) => {
                Admission::Certificate(Fingerprint(hex::decode(digits)?.try_into().ok()?))
            }
            (proof, role) => Admission::Role(
                ProofKind::from_i32(proof.parse().ok()?)?,
                AccessRole::from_i32(role.parse().ok()?)?,
            ),
        };
        Some(Self { peer, admission })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_user::peer_address;

    #[test]
    fn only_metadata_with_the_secret_of_this_process_is_believed() {
        for (peer, admission) in [
            ("10.0.0.1:7", Admission::Role(ProofKind::PROOF_NONE, AccessRole::ROLE_READER)),
            ("10.0.0.1:7", Admission::Certificate(Fingerprint::of_der(b"any"))),
            ("[::1]:7", Admission::Refused("no token at all".to_owned())),
        ] {
            let relayed = Relayed::new(peer.parse().expect("valid"), admission);
            assert_eq!(peer_address(&relayed.peer), peer.parse().ok());
            let forged = relayed
                .to_metadata()
                .replace(SECRET.expose(), Token::generate(TokenKind::Host).expose());
            assert_eq!(Relayed::parse(&forged), None);
            assert_eq!(Relayed::parse(&relayed.to_metadata()), Some(relayed));
        }
    }
}
