//! The values that only settings of `controld` have.

use std::net::IpAddr;
use std::str::FromStr;

use raftgrid_config::values::{HostPort, Malformed};
use raftgrid_proto::groups::check_group;
use raftgrid_proto::v1::AccessRole;
use raftgrid_raft_driver::NodeId;
use raftgrid_rpc::rule::user_role;

pub(crate) const CLIENT_PORT: u16 = 40_051;
const RAFT_PORT: u16 = 50_051;

pub(crate) fn client_address(text: &str) -> Result<HostPort, Malformed> {
    with_port(text, CLIENT_PORT).parse()
}

pub(crate) fn raft_address(text: &str) -> Result<HostPort, Malformed> {
    with_raft_port(text).parse()
}

pub(crate) fn with_raft_port(address: &str) -> String {
    with_port(address, RAFT_PORT)
}

/// Adds the port to an IP address or `localhost`. Other texts are returned unchanged.
fn with_port(address: &str, port: u16) -> String {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
        Ok(IpAddr::V4(ip)) => format!("{ip}:{port}"),
        Err(_) if address == "localhost" => format!("localhost:{port}"),
        Err(_) => address.to_owned(),
    }
}

/// `HOST` or `HOST:PORT`.
#[derive(Debug)]
pub struct Advertised {
    pub host: String,
    pub port: Option<u16>,
}

impl FromStr for Advertised {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        if !text.contains(':') {
            return Ok(Self { host: text.to_owned(), port: None });
        }
        text.parse().map(|HostPort { host, port }| Self { host, port: Some(port) })
    }
}

/// The number of a replica. The JSON files of existing clusters have a name instead, which may end
/// in the number.
#[derive(Debug)]
pub struct NodeName(pub Option<NodeId>);

impl FromStr for NodeName {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let digits = &text[text.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
        match (digits, digits.parse()) {
            ("", _) => Ok(Self(None)),
            (_, Ok(number)) if number > 0 => Ok(Self(Some(number))),
            (_, _) => Err(Malformed::new("a replica's number must be 1 or more")),
        }
    }
}

/// An entry of `peers`.
#[derive(Debug)]
pub enum Peer {
    /// `ID=RAFT/CLIENT`.
    Numbered { node: NodeId, raft: String, client: String },
    /// The Raft address, as in the JSON files of existing clusters. Such peers are numbered by
    /// position, and their clients use the client port on the same host.
    Unnumbered(HostPort),
}

impl FromStr for Peer {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let form = || Malformed::new("write ID=RAFT_HOST:PORT/CLIENT_HOST:PORT");
        let Some((node, addresses)) = text.split_once('=') else {
            return raft_address(text).map(Self::Unnumbered).map_err(|_| form());
        };
        let node = node
            .parse()
            .map_err(|_| Malformed::new("the part before `=` must be the replica's number"))?;
        let (raft, client) = addresses.split_once('/').ok_or_else(form)?;
        Ok(Self::Numbered { node, raft: raft.to_owned(), client: client.to_owned() })
    }
}

/// What a call without a token may do on a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnonymousRule {
    Nothing,
    /// The user of this process is admin.
    SameUser,
    Role(AccessRole),
}

impl FromStr for AnonymousRule {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        match text {
            "same-user" => Ok(Self::SameUser),
            "none" => Ok(Self::Nothing),
            role => user_role(role).map(Self::Role).map_err(|_| {
                Malformed::new("expected same-user, none, reader, submitter, operator or admin")
            }),
        }
    }
}

/// Reads `VALUE=ROLE`.
pub(crate) fn claim_role(text: &str) -> Result<(String, AccessRole), Malformed> {
    let (value, role) = claim_pair(text)?;
    Ok((value, user_role(role).map_err(Malformed::new)?))
}

/// Each distinguished name of a group has one of these.
const LDAP_ATTRIBUTES: [&str; 5] = ["cn", "ou", "dc", "o", "uid"];

/// Reads `VALUE=GROUP`.
pub(crate) fn claim_group(text: &str) -> Result<(String, String), Malformed> {
    let (value, group) = claim_pair(text)?;
    check_group(group).map_err(Malformed::new)?;
    Ok((value, group.to_owned()))
}

/// The value of a claim may contain `=` and commas, as the names of LDAP do.
fn claim_pair(text: &str) -> Result<(String, &str), Malformed> {
    let pair = text.rsplit_once('=').filter(|(value, _)| !value.is_empty());
    // A flag or a variable is split at each comma, also inside such a name.
    let is_part_of_name = |value: &str| LDAP_ATTRIBUTES.contains(&value.to_lowercase().trim());
    let has_several_pairs =
        text.contains(',') && text.split(',').all(|part| part.matches('=').count() == 1);
    if has_several_pairs || pair.is_some_and(|(value, _)| is_part_of_name(value)) {
        return Err(Malformed::new(
            "the commas are ambiguous; make each pair one item of a list in the settings file, \
             such as [\"cn=vision,dc=lab=NAME\", \"staff=NAME\"]",
        ));
    }
    pair.map(|(value, name)| (value.trim().to_owned(), name.trim()))
        .ok_or_else(|| Malformed::new("expected VALUE=NAME"))
}
