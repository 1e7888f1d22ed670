//! Passes the identity of an HTTP client to the client port.

use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use raftgrid_http::Connection;
use raftgrid_proto::v1::{AccessRole, ProofKind};
use raftgrid_rpc::grpcio::{CallOption, MetadataBuilder};
use raftgrid_rpc::local_user::{NotSameUser, SameUser};
use raftgrid_rpc::relay::{self, Admission, Relayed};
use raftgrid_rpc::tls::Fingerprint;
use raftgrid_rpc::token::{self, Token};

use crate::error::Answer;

/// With this header, a client of etcd asks for an error if there is no leader.
const REQUIRE_LEADER: &str = "grpc-metadata-hasleader";

/// What the HTTP port does with a request that has no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutToken {
    Refused,
    /// Root and the user of this process are admins.
    SameUser,
    /// Every caller has this role.
    Role(AccessRole),
}

/// Returns the metadata for the calls of a request. A refused request is passed on, too, so that
/// the client port counts it and writes the audit log.
pub(crate) fn credentials(
    rule: WithoutToken,
    headers: &HeaderMap,
    connection: &Connection,
) -> Answer<CallOption> {
    let mut metadata = MetadataBuilder::new();
    if headers.contains_key(REQUIRE_LEADER) {
        metadata.add_str("hasleader", "true")?;
    }
    let admission =
        match headers.get(AUTHORIZATION).map(|value| Token::from_header(value.as_bytes())) {
            None => admit(rule, headers, connection)
                .unwrap_or_else(|why| Admission::Refused(why.to_string())),
            Some(Err(why)) => Admission::Refused(why.to_string()),
            Some(Ok(token)) => {
                metadata.add_str(token::METADATA_KEY, &token.to_header())?;
                Admission::Refused("only the token counts".to_owned())
            }
        };
    metadata.add_bytes(
        relay::METADATA_KEY,
        Relayed::new(connection.peer, admission).to_metadata().as_bytes(),
    )?;
    Ok(CallOption::default().headers(metadata.build()))
}

/// Why a request without a token is refused.
#[derive(Debug, thiserror::Error)]
enum NotAdmitted {
    #[error("the request has no token")]
    NoToken,
    #[error("a certificate doesn't count for a request with the header Origin")]
    CertificateWithOrigin,
    #[error("without a token, the header Host must be localhost or the IP address of this port")]
    OtherHost,
    #[error("without a token, the header Origin must name this port")]
    OtherOrigin,
    #[error(transparent)]
    OtherUser(#[from] NotSameUser),
    #[error(transparent)]
    Address(#[from] std::io::Error),
}

fn admit(
    rule: WithoutToken,
    headers: &HeaderMap,
    connection: &Connection,
) -> Result<Admission, NotAdmitted> {
    if let Some(sha256) = connection.certificate.get() {
        // A browser shows its certificate for the request of any page, and names that page.
        return match headers.contains_key(ORIGIN) {
            true => Err(NotAdmitted::CertificateWithOrigin),
            false => Ok(Admission::Certificate(Fingerprint(*sha256))),
        };
    }
    let admitted = match rule {
        WithoutToken::Refused => return Err(NotAdmitted::NoToken),
        WithoutToken::Role(role) => Admission::Role(ProofKind::PROOF_NONE, role),
        WithoutToken::SameUser => {
            SameUser::at(&connection.local.to_string())?.check(connection.peer)?;
            Admission::Role(ProofKind::PROOF_LOCAL_USER, AccessRole::ROLE_ADMIN)
        }
    };
    check_site(headers, connection.local)?;
    Ok(admitted)
}

/// A browser connects as its user, whichever page sends the request. Only our own pages may.
fn check_site(headers: &HeaderMap, local: SocketAddr) -> Result<(), NotAdmitted> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(host, |(name, _)| name);
    let ip = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    // The owner of any other name can point it to this port.
    if name != "localhost" && !ip.is_ok_and(|ip| ip.is_loopback() || !local.ip().is_loopback()) {
        return Err(NotAdmitted::OtherHost);
    }
    // A browser may hide our own origin, because our pages send no referrer.
    let is_hidden_own =
        headers.get("sec-fetch-site").is_some_and(|site| site.as_bytes() == b"same-origin");
    match headers.get(ORIGIN).map(|origin| origin.as_bytes()) {
        None => Ok(()),
        Some(b"null") if is_hidden_own => Ok(()),
        Some(origin) if origin == format!("http://{host}").as_bytes() => Ok(()),
        Some(_) => Err(NotAdmitted::OtherOrigin),
    }
}
