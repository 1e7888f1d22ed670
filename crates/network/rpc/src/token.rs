//! Tokens: how they are made, sent and recognized.
//!
//! A token is a prefix and 256 random bits in hexadecimal. The cluster stores only its SHA-256.
//!
//! A task token is `rgt_WORKER.EPOCH.MAC.TASK`. `WORKER` is the id of the worker's token, and `MAC`
//! is the HMAC-SHA-256 of `EPOCH.TASK`, with the SHA-256 of the worker's token as key. So a worker
//! makes the tokens of its tasks, and a replica checks them, without a write.

use std::fmt;

use raftgrid_base::hex;
use raftgrid_grpc::tls::Fingerprint;
use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hmac};

/// The metadata key of a token. Its value is `Bearer TOKEN`.
pub const METADATA_KEY: &str = "authorization";
/// Bytes of a token. A JWT with 200 groups has about 11,000. The headers of a call have 16 KiB.
pub const TOKEN_BYTES_MAX: usize = 14_000;
/// Bytes of a token's SHA-256 that are its id.
const ID_BYTES: usize = 8;

/// Its prefix lets people and secret scanners recognize a token. It grants nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    User,
    Invitation,
    Worker,
    Task,
    /// Valid at one replica, until it stops.
    Host,
}

impl TokenKind {
    const ALL: [Self; 5] = [Self::User, Self::Invitation, Self::Worker, Self::Task, Self::Host];

    fn prefix(self) -> &'static str {
        match self {
            Self::User => "rgu_",
            Self::Invitation => "rgj_",
            Self::Worker => "rgn_",
            Self::Task => "rgt_",
            Self::Host => "rgh_",
        }
    }
}

/// A secret of ours, or a JWT. `Debug` doesn't show it.
#[derive(Clone)]
pub struct Token(String);

impl fmt::Debug for Token {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Token(hidden)")
    }
}

/// A text can't be a token. The error doesn't quote it, because it may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a token has 1 to {TOKEN_BYTES_MAX} ASCII characters and no spaces")]
pub struct MalformedToken;

impl Token {
    /// Makes a new token. Task tokens come from `for_task`.
    pub fn generate(kind: TokenKind) -> Self {
        let mut secret = [0; 32];
        SystemRandom::new().fill(&mut secret).expect("the kernel has random numbers");
        Self(format!("{}{}", kind.prefix(), hex::encode(&secret)))
    }

    /// Ignores white space around the text.
    pub fn parse(text: &str) -> Result<Self, MalformedToken> {
        let text = text.trim();
        if text.is_empty()
            || text.len() > TOKEN_BYTES_MAX
            || !text.bytes().all(|byte| byte.is_ascii_graphic())
        {
            return Err(MalformedToken);
        }
        Ok(Self(text.to_owned()))
    }

    /// Like `parse`, for the value of metadata or of an HTTP header. `Bearer` is optional.
    pub fn from_header(value: &[u8]) -> Result<Self, MalformedToken> {
        let text = String::from_utf8_lossy(value);
        let bearer =
            text.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        Self::parse(bearer.map_or(&text, |(_, token)| token))
    }

    /// Returns the value for `METADATA_KEY`.
    pub fn to_header(&self) -> String {
        format!("Bearer {}", self.0)
    }

    /// Returns the secret. Never log it.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns `None` if the token isn't one of ours.
    pub fn kind(&self) -> Option<TokenKind> {
        TokenKind::ALL.into_iter().find(|kind| self.0.starts_with(kind.prefix()))
    }

    pub fn sha256(&self) -> Vec<u8> {
        digest::digest(&digest::SHA256, self.0.as_bytes()).as_ref().to_vec()
    }

    /// Returns the public name of the token.
    pub fn id(&self) -> String {
        id_of(&self.sha256())
    }

    /// Whether the token has this SHA-256. The time that it takes tells nothing about `sha256`,
    /// which is the key of task tokens.
    pub fn has_sha256(&self, sha256: &[u8]) -> bool {
        let signed = |key: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), b"");
        hmac::verify(
            &hmac::Key::new(hmac::HMAC_SHA256, sha256),
            b"",
            signed(&self.sha256()).as_ref(),
        )
        .is_ok()
    }

    /// Returns the token of an attempt that the worker with this token runs. `task_id` must be a
    /// valid id.
    pub fn for_task(&self, task_id: &str, lease_epoch: u64) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.sha256());
        let mac = hmac::sign(&key, format!("{lease_epoch}.{task_id}").as_bytes());
        Self(format!(
            "{}{}.{lease_epoch}.{}.{task_id}",
            TokenKind::Task.prefix(),
            self.id(),
            hex::encode(mac.as_ref())
        ))
    }

    /// Returns what a task token says, or `None` if it is another or a malformed token.
    pub fn task_claim(&self) -> Option<TaskClaim<'_>> {
        let mut parts = self.0.strip_prefix(TokenKind::Task.prefix())?.splitn(4, '.');
        let worker_token_id = parts.next()?;
        let lease_epoch = parts.next()?.parse().ok()?;
        let mac = hex::decode(parts.next()?)?;
        let task_id = parts.next()?;
        Some(TaskClaim { worker_token_id, task_id, lease_epoch, mac })
    }
}

/// Returns the id of a certificate in the list of tokens.
pub fn certificate_id(certificate: &Fingerprint) -> String {
    id_of(&certificate.0)
}

fn id_of(sha256: &[u8]) -> String {
    hex::encode(&sha256[..ID_BYTES])
}

/// The parts of a task token. They prove nothing until `is_signed_by` succeeds.
pub struct TaskClaim<'a> {
    pub worker_token_id: &'a str,
    pub task_id: &'a str,
    pub lease_epoch: u64,
    mac: Vec<u8>,
}

impl TaskClaim<'_> {
    /// Whether the worker made the token. `worker_sha256` is the SHA-256 of its own token.
    pub fn is_signed_by(&self, worker_sha256: &[u8]) -> bool {
        let signed = format!("{}.{}", self.lease_epoch, self.task_id);
        hmac::verify(
            &hmac::Key::new(hmac::HMAC_SHA256, worker_sha256),
            signed.as_bytes(),
            &self.mac,
        )
        .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_token_is_valid_for_one_attempt_of_one_worker() {
        let [worker, other] = [(); 2].map(|()| Token::generate(TokenKind::Worker));
        let token = worker.for_task("job/a.b", 7);
        let claim = token.task_claim().expect("a task token");
        assert_eq!(
            (claim.worker_token_id, claim.task_id, claim.lease_epoch),
            (&*worker.id(), "job/a.b", 7)
        );
        assert!(claim.is_signed_by(&worker.sha256()) && !claim.is_signed_by(&other.sha256()));
        for (from, to) in [(".7.", ".8."), ("job/a.b", "job/a.c")] {
            let forged = Token(token.expose().replace(from, to));
            assert!(!forged.task_claim().expect("well-formed").is_signed_by(&worker.sha256()));
        }
    }

    #[test]
    fn the_format_of_a_task_token_does_not_change() {
        let worker = Token(format!("rgn_{}", "0123456789abcdef".repeat(4)));
        assert_eq!(
            worker.for_task("job/a.b", 7).expose(),
            "rgt_cc6e6dc7f28daf11.7.\
             1857a0c6455ee40a5a008a52847d28e49cd9f15dd975abd04895b6888c9d7f8c.job/a.b"
        );
    }

    #[test]
    fn a_token_survives_a_header_and_never_shows_itself() {
        let token = Token::generate(TokenKind::User);
        for header in [token.to_header(), token.expose().to_owned()] {
            let read = Token::from_header(header.as_bytes()).expect("valid");
            assert!(read.has_sha256(&token.sha256()) && read.kind() == Some(TokenKind::User));
        }
        assert!(!token.has_sha256(&Token::generate(TokenKind::User).sha256()));
        assert!(!format!("{token:?}").contains("rgu_"));
        assert!(Token::from_header(b"Basic a b").is_err() && Token::from_header(b"\xff").is_err());
    }
}
