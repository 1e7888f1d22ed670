//! Maps the claims of a token to a principal and a role.

use raftgrid_base::hex;
use raftgrid_proto::groups::{SHARED, check_principal};
use raftgrid_proto::v1::AccessRole;
use ring::digest::{SHA256, digest};
use serde_json::Value;

use crate::error::JwtError;

/// The only claim that is unique for each user of a provider.
const SUBJECT: &str = "sub";
/// Bytes of the subject's SHA-256 that follow a name from another claim.
const SUBJECT_HASH_BYTES: usize = 8;
/// Begins a name that is only a hash. A subject that begins so is hashed too, or it could be that
/// of another user.
const HASHED_NAME: &str = "sub-sha256:";

/// The name of a claim can be a path, such as `realm_access.roles`.
#[derive(Clone, Debug)]
pub struct Mapping {
    pub name_claim: String,
    pub roles_claim: String,
    pub groups_claim: String,
    /// Values of `roles_claim` with roles of users. The strongest match wins.
    pub roles: Vec<(String, AccessRole)>,
    /// For tokens without a match. `None`: they are refused.
    pub default_role: Option<AccessRole>,
    /// Values of `groups_claim` with groups. The first match wins. Without one, the group is
    /// `shared`.
    pub groups: Vec<(String, String)>,
}

impl Mapping {
    pub(crate) fn role(&self, claims: &Value) -> Result<AccessRole, JwtError> {
        let matches =
            self.roles.iter().filter(|(value, _)| has_value(claims, &self.roles_claim, value));
        let role =
            matches.map(|(_, role)| *role).max_by_key(|role| *role as i32).or(self.default_role);
        role.ok_or_else(|| JwtError::NoRole(self.roles_claim.clone()))
    }

    /// A name that doesn't fit becomes a hash of the subject. Shortening it, or replacing letters,
    /// could merge two users.
    pub(crate) fn principal(&self, claims: &Value) -> Result<String, JwtError> {
        let found =
            self.groups.iter().find(|(value, _)| has_value(claims, &self.groups_claim, value));
        let group = found.map_or(SHARED, |(_, group)| group.as_str());
        let mut name = text(claims, &self.name_claim)?.to_owned();
        let hash = digest(&SHA256, text(claims, SUBJECT)?.as_bytes());
        let hash = |bytes: usize| hex::encode(&hash.as_ref()[..bytes]);
        if self.name_claim != SUBJECT {
            // Two users can have the same name, and some providers let users choose their email.
            name = format!("{name}:{}", hash(SUBJECT_HASH_BYTES));
        }
        let principal = format!("{group}/{name}");
        if check_principal(&principal).is_ok() && !name.starts_with(HASHED_NAME) {
            return Ok(principal);
        }
        Ok(format!("{group}/{HASHED_NAME}{}", hash(2 * SUBJECT_HASH_BYTES)))
    }
}

fn text<'a>(claims: &'a Value, claim: &str) -> Result<&'a str, JwtError> {
    let text = find(claims, claim).and_then(Value::as_str).filter(|text| !text.is_empty());
    text.ok_or_else(|| JwtError::NoText(claim.to_owned()))
}

/// Whether a claim is `value`, or a list that contains it.
fn has_value(claims: &Value, claim: &str, value: &str) -> bool {
    match find(claims, claim) {
        Some(Value::Array(items)) => items.iter().any(|item| item.as_str() == Some(value)),
        other => other.and_then(Value::as_str) == Some(value),
    }
}

/// A dot in `path` is part of a name, as in `https://example.org/roles`, or else it separates two.
fn find<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    let below = |at: usize| find(object.get(&path[..at])?, &path[at + 1..]);
    object.get(path).or_else(|| path.match_indices('.').find_map(|(at, _)| below(at)))
}
