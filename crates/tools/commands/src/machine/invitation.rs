//! What the line of `gridctl join` allows.

use raftgrid_client::{AccessFile, Client, ClientError, HandshakeProblem};
use raftgrid_rpc::token::{Token, TokenKind};
use raftgrid_terminal::failure::{Failure, Result};

use super::record::Machine;
use super::replica_invitation::Permit;
use super::{line, member, network};
use crate::context::connect;
use crate::global_options::Global;
use crate::limits::{JOIN_CHECK_TIMEOUT, REPLICAS_WANTED};

pub(super) struct Invitation {
    /// Its token can admit a worker.
    pub(super) file: AccessFile,
    /// Each makes one replica.
    replica_tokens: Vec<Token>,
}

impl Invitation {
    /// The `word` `-` stands for a line of standard input.
    pub(super) fn read(replicas: &str, word: &str) -> Result<Self> {
        let typed = || std::io::stdin().lines().next().and_then(|it| it.ok()).unwrap_or_default();
        let word = if word == "-" { typed() } else { word.to_owned() };
        let (file, replica_tokens) = line::parse(replicas, &word)?;
        let mut invitation = Self { file, replica_tokens };
        if invitation.is_only_for_replica() {
            invitation.replica_tokens.extend(invitation.file.token.clone());
        }
        Ok(invitation)
    }

    /// Returns whether the line is from `gridctl member invite`.
    pub(super) fn is_only_for_replica(&self) -> bool {
        self.file.token.as_ref().is_some_and(|token| token.kind() != Some(TokenKind::Invitation))
    }

    pub(super) fn cluster(&self) -> &str {
        self.file.trust.as_ref().map_or("a cluster without TLS", |trust| trust.cluster_name())
    }

    /// Returns a client with the invitation, if the cluster accepts it.
    pub(super) fn connect(&self, global: &Global) -> Result<Client> {
        self.connect_as(&self.file, global)?.ok_or_else(|| self.used_up())
    }

    /// Returns the permits for replicas that are still unused.
    pub(super) fn open_permits(&self, global: &Global) -> Result<Vec<Permit>> {
        let mut permits = Vec::new();
        for token in &self.replica_tokens {
            let file = AccessFile { token: Some(token.clone()), ..self.file.clone() };
            let client = self.connect_as(&file, global)?;
            permits.extend(client.map(|client| Permit { client, token: token.clone() }));
        }
        Ok(permits)
    }

    /// Takes one of the `permits` for a machine. Returns `None` if it is to be only a worker.
    pub(super) fn claim(&self, permits: Vec<Permit>, machine: &Machine) -> Result<Option<Permit>> {
        for permit in permits {
            if !permit.claim(&machine.name)? {
                continue;
            }
            let members = permit.client.members()?;
            let lost = machine.replica_id.or_else(|| member::predecessor(machine, &members));
            let others = members.iter().filter(|it| Some(it.node_id) != lost).count();
            if self.is_only_for_replica() || others < REPLICAS_WANTED {
                return Ok(Some(permit));
            }
            // The cluster has its replicas, so the line must not give out the keys any more.
            permit.client.revoke_token(&permit.id())?;
        }
        if self.is_only_for_replica() { Err(self.used_up()) } else { Ok(None) }
    }

    /// Returns `None` if the cluster refuses the token.
    fn connect_as(&self, file: &AccessFile, global: &Global) -> Result<Option<Client>> {
        let brief =
            Global { timeout: global.timeout.or(Some(JOIN_CHECK_TIMEOUT)), ..global.clone() };
        match connect(file.client_config()?, &brief)?.whoami() {
            Ok(_) => connect(file.client_config()?, global).map(Some),
            Err(ClientError::Denied(_)) => Ok(None),
            Err(error) => Err(self.explain(error)),
        }
    }

    fn used_up(&self) -> Failure {
        Failure::new("the line has expired, or was used up or revoked", self.hint())
    }

    fn hint(&self) -> String {
        let noun = if self.is_only_for_replica() { "member" } else { "node" };
        format!("a new line from gridctl {noun} invite")
    }

    fn explain(&self, error: ClientError) -> Failure {
        let endpoints = &self.file.endpoints;
        let addresses = endpoints.join(",");
        let cluster = self.cluster();
        match error.handshake_problem() {
            Some(HandshakeProblem::Authority) => {
                let problem = format!("{addresses} has no valid certificate of {cluster}");
                Failure::new(format!("the line is for another cluster: {problem}"), self.hint())
            }
            Some(_) => Failure::new(
                format!("{addresses} is no port for clients of {cluster}"),
                "the line with the address and the port that were printed",
            ),
            None => network::check_any_is_open(endpoints).err().unwrap_or_else(|| error.into()),
        }
    }
}
