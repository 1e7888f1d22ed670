//! Checks tokens. No error repeats text from a token.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Validation};
use parking_lot::RwLock;
use raftgrid_proto::v1::CallerIdentity;
use raftgrid_telemetry::Registry;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use slog::Logger;

use crate::crypto;
use crate::error::JwtError;
use crate::keys::Keys;
use crate::limits::{CACHED_TOKENS_MAX, LEEWAY_MS};
use crate::loader::{Loader, Trusted};
use crate::mapping::Mapping;
use crate::source::KeySource;

#[derive(Clone, Debug)]
pub struct Config {
    /// The claim `iss` must equal it.
    pub issuer: String,
    /// The claim `aud` must equal or contain it.
    pub audience: String,
    pub keys: KeySource,
    pub mapping: Mapping,
    /// Usually [`RELOAD_INTERVAL`](crate::limits::RELOAD_INTERVAL).
    pub reload_interval: Duration,
    /// Usually [`RELOAD_INTERVAL_MIN`](crate::limits::RELOAD_INTERVAL_MIN).
    pub reload_interval_min: Duration,
}

/// Dropping it ends its thread.
pub struct Verifier {
    config: Config,
    current: Arc<RwLock<Arc<Trusted>>>,
    reload: SyncSender<()>,
}

impl Verifier {
    /// Reads a file of keys at once, but doesn't wait for a URL. Fails only if no thread can start.
    pub fn start(config: Config, metrics: &Registry, logger: &Logger) -> std::io::Result<Self> {
        crypto::install();
        let mut loader = Loader::new(config.keys.clone(), metrics, logger);
        if config.keys.is_file() {
            loader.load();
        }
        let current = loader.current.clone();
        let (reload, requests) = sync_channel(1);
        let interval = config.reload_interval;
        let interval_min = config.reload_interval_min;
        let thread = std::thread::Builder::new().name("jwt-keys".to_owned());
        thread.spawn(move || loader.run(&requests, interval, interval_min))?;
        Ok(Self { config, current, reload })
    }

    /// Returns the principal, role and expiry of a valid token. The expiry includes the leeway for
    /// clocks. Never blocks.
    pub fn verify(&self, token: &str) -> Result<CallerIdentity, JwtError> {
        self.verify_at(token, raftgrid_os::clock::unix_ms())
    }

    pub fn has_keys(&self) -> bool {
        self.current.read().keys.count() > 0
    }

    pub(crate) fn verify_at(&self, token: &str, now_ms: u64) -> Result<CallerIdentity, JwtError> {
        let trusted = self.current.read().clone();
        let hash = digest(&SHA256, token.as_bytes()).as_ref().to_vec();
        let cached = trusted.tokens.lock().get(&hash).cloned();
        if let Some(identity) = cached.filter(|identity| now_ms < identity.expires_ms) {
            return Ok(identity);
        }
        let claims = self.decode(token, &trusted.keys)?;
        let identity = CallerIdentity {
            expires_ms: check_times(&claims, now_ms)?,
            principal: self.config.mapping.principal(&claims)?,
            role: self.config.mapping.role(&claims)?,
            ..CallerIdentity::default()
        };
        let mut tokens = trusted.tokens.lock();
        if tokens.len() >= CACHED_TOKENS_MAX {
            tokens.clear();
        }
        tokens.insert(hash, identity.clone());
        Ok(identity)
    }

    /// Returns the claims if the signature, the issuer and the audience are right.
    fn decode(&self, token: &str, keys: &Keys) -> Result<Value, JwtError> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| JwtError::Malformed)?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(JwtError::SharedSecret);
        }
        let key = keys.find(&header).ok_or_else(|| self.missing_key(keys))?;
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["iss", "aud"]);
        validation.set_issuer(&[&self.config.issuer]);
        validation.set_audience(&[&self.config.audience]);
        // `check_times` does this, and can say how far the clock is off.
        validation.validate_exp = false;
        let decoded = jsonwebtoken::decode::<Value>(token, key, &validation);
        decoded.map(|decoded| decoded.claims).map_err(|error| self.explain(error.kind()))
    }

    fn missing_key(&self, keys: &Keys) -> JwtError {
        self.request_reload();
        if keys.count() == 0 {
            return JwtError::NoKeys;
        }
        JwtError::UnknownKey
    }

    fn explain(&self, error: &ErrorKind) -> JwtError {
        let Config { issuer, audience, .. } = &self.config;
        match error {
            ErrorKind::InvalidSignature => {
                // A new key can have the id of the old one, or none.
                self.request_reload();
                JwtError::Signature { issuer: issuer.clone() }
            }
            ErrorKind::InvalidIssuer => JwtError::OtherIssuer { issuer: issuer.clone() },
            ErrorKind::InvalidAudience => JwtError::OtherAudience { audience: audience.clone() },
            ErrorKind::MissingRequiredClaim(claim) | ErrorKind::InvalidClaimFormat(claim) => {
                JwtError::InvalidClaim(claim.to_owned())
            }
            _ => JwtError::Malformed,
        }
    }

    fn request_reload(&self) {
        // Fails if a request is already waiting.
        let _ = self.reload.try_send(());
    }
}

/// Returns the end of the token's validity, including the leeway.
fn check_times(claims: &Value, now_ms: u64) -> Result<u64, JwtError> {
    let end_ms = time_ms(claims, "exp")?.ok_or_else(|| JwtError::InvalidClaim("exp".to_owned()))?;
    let start_ms = time_ms(claims, "nbf")?.unwrap_or(0);
    let expires_ms = end_ms.saturating_add(LEEWAY_MS);
    if expires_ms <= now_ms {
        return Err(JwtError::Expired { ago_s: (now_ms - end_ms) / 1_000 });
    }
    if start_ms.saturating_sub(LEEWAY_MS) > now_ms {
        return Err(JwtError::NotValidYet { wait_s: (start_ms - now_ms) / 1_000 });
    }
    Ok(expires_ms)
}

/// Returns `None` if the claim is missing. A claim of another type is an error.
fn time_ms(claims: &Value, claim: &str) -> Result<Option<u64>, JwtError> {
    let Some(value) = claims.get(claim) else { return Ok(None) };
    let seconds = value.as_f64().ok_or_else(|| JwtError::InvalidClaim(claim.to_owned()))?;
    Ok(Some((seconds * 1_000.0) as u64))
}
