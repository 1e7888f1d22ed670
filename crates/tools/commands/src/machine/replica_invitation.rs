//! The invitation of a replica: a short-lived token of an admin, and the cluster's keys.
//!
//! The keys aren't in the line, because then the line could never expire. They wait in a key of the
//! cluster, encrypted with the token, as kubeadm does it. The new replica deletes both.

use raftgrid_client::{Client, ClientError};
use raftgrid_proto::v1::AccessRole;
use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_rpc::token::Token;
use raftgrid_terminal::failure::{Failure, Result};
use serde::{Deserialize, Serialize};

const PRINCIPAL: &str = "shared/new-replica";
/// The id of the token follows.
const KEY_PREFIX: &str = "raftgrid/invitations/";
/// Has the last id that a new replica took. The list of members lacks those that were removed.
const LAST_ID_KEY: &str = "raftgrid/last-replica-id";
/// Other new replicas can take an id between the read and the write.
const ID_ATTEMPTS_MAX: usize = 10;

/// What all replicas of a cluster have in common.
#[derive(Serialize, Deserialize)]
pub(super) struct SharedSettings {
    /// PEM.
    pub(super) authority_certificate: String,
    /// PEM.
    pub(super) authority_key: String,
    pub(super) secrets_key: String,
    pub(super) preset: String,
}

pub(super) fn create(client: &Client, shared: &SharedSettings, ttl_ms: u64) -> Result<Token> {
    delete_orphans(client)?;
    let (token, _) = client.add_user(PRINCIPAL, AccessRole::ROLE_ADMIN, ttl_ms)?;
    let text = serde_json::to_string(shared).expect("plain data");
    let ciphertext = cipher(&token).encrypt(PRINCIPAL, &token.id(), &text);
    client.kv_put(&key(&token.id()), &ciphertext.expect("the kernel has random numbers"), "")?;
    Ok(token)
}

/// Deletes the keys of invitations whose tokens are gone or have expired.
fn delete_orphans(client: &Client) -> Result<()> {
    let stored = client.kv_list(KEY_PREFIX)?;
    let now_ms = raftgrid_os::clock::unix_time().as_millis();
    let mut tokens = client.list_tokens()?;
    tokens.retain(|token| u128::from(token.expires_ms) > now_ms);
    for row in stored {
        if tokens.iter().all(|token| !row.key.starts_with(&key(&token.token_id))) {
            client.kv_delete(&row.key)?;
        }
    }
    Ok(())
}

/// The invitation of one replica, which the cluster accepts.
pub(super) struct Permit {
    /// It has the token.
    pub(super) client: Client,
    pub(super) token: Token,
}

impl Permit {
    pub(super) fn id(&self) -> String {
        self.token.id()
    }

    /// Returns false if another machine has the permit. Several may run one line at the same time.
    pub(super) fn claim(&self, machine: &str) -> Result<bool> {
        let key = claim_key(&self.id());
        let claim = || {
            self.client.kv_compare_and_set(&key, 0, machine.as_bytes())?;
            self.client.kv_get(&key)
        };
        match claim() {
            Ok(holder) => Ok(holder.is_some_and(|(name, _)| name == machine.as_bytes())),
            Err(ClientError::Denied(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Leaves the permit to other machines. After a failure, it stays this one's.
    pub(super) fn release(&self) {
        let _released = self.client.kv_delete(&claim_key(&self.id()));
    }

    pub(super) fn open(&self) -> Result<SharedSettings> {
        let stored = self.client.kv_get(&key(&self.id()))?;
        let decrypt = |(bytes, _)| cipher(&self.token).decrypt(PRINCIPAL, &self.id(), bytes);
        stored.and_then(decrypt).and_then(|text| serde_json::from_str(&text).ok()).ok_or_else(
            || Failure::new("the line is used up", "gridctl member invite, on a replica's machine"),
        )
    }
}

/// Makes the line useless. A second call does nothing.
pub(super) fn close(client: &Client, invitation_id: &str) -> Result<()> {
    match client.revoke_token(invitation_id) {
        Ok(()) | Err(ClientError::NotFound(_)) => {}
        Err(error) => return Err(error.into()),
    }
    client.kv_delete(&key(invitation_id))?;
    client.kv_delete(&claim_key(invitation_id))?;
    Ok(())
}

/// Returns an id above `highest_member` that no other call returns.
pub(super) fn take_replica_id(client: &Client, highest_member: u64) -> Result<u64> {
    for _ in 0..ID_ATTEMPTS_MAX {
        let (text, revision) = client.kv_get(LAST_ID_KEY)?.unwrap_or_default();
        let last: u64 = String::from_utf8_lossy(&text).parse().unwrap_or(0);
        let id = last.max(highest_member).saturating_add(1);
        if client.kv_compare_and_set(LAST_ID_KEY, revision, id.to_string().as_bytes())?.swapped {
            return Ok(id);
        }
    }
    Err(Failure::new("other replicas are joining at the same time", "the same command again"))
}

fn key(invitation_id: &str) -> String {
    format!("{KEY_PREFIX}{invitation_id}")
}

fn claim_key(invitation_id: &str) -> String {
    format!("{}/machine", key(invitation_id))
}

/// The cluster stores the SHA-256 of the token alone, so the key must differ from that.
fn cipher(token: &Token) -> SecretsKey {
    SecretsKey::derive(format!("replica invitation {}", token.expose()).as_bytes())
}
