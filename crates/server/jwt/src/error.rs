//! Why a JWT, or the keys of its provider, can't be used.

use crate::limits::JWKS_BYTES_MAX;

/// Why a JWT is refused. Each text is one line for the caller, and never quotes the token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error(
        "the token is neither one of raftgrid nor a well-formed, signed JWT; check that it was \
         copied completely"
    )]
    Malformed,
    #[error("the JWT is signed with a shared secret; let the identity provider use RS256 or ES256")]
    SharedSecret,
    #[error("this replica has no keys of the identity provider; try again, or look at its log")]
    NoKeys,
    #[error(
        "no key of the identity provider fits the JWT; if the key is new, try again in a few \
         seconds"
    )]
    UnknownKey,
    #[error("the signature of the JWT is wrong; get a new one from {issuer}")]
    Signature { issuer: String },
    #[error("the JWT has another issuer; get one from {issuer}")]
    OtherIssuer { issuer: String },
    #[error("the JWT has another audience; get one for {audience}")]
    OtherAudience { audience: String },
    #[error("the JWT expired {ago_s} s ago, by the clock of this replica; get a new one")]
    Expired { ago_s: u64 },
    #[error(
        "the JWT becomes valid in {wait_s} s; compare the clocks of this replica and the \
         identity provider"
    )]
    NotValidYet { wait_s: u64 },
    #[error("the JWT has no valid claim `{0}`; check the settings of the identity provider")]
    InvalidClaim(String),
    #[error("the JWT has no text in `{0}`; let the identity provider add this claim")]
    NoText(String),
    #[error("the JWT has no value in `{0}` that gives a role; ask an admin to check `jwt.roles`")]
    NoRole(String),
}

/// Why a source of keys can't be used. Each text follows the name of a setting.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    #[error("{0}")]
    Unreadable(String),
    #[error("it has more than {JWKS_BYTES_MAX} bytes")]
    TooLarge,
    #[error("it is not JSON: {0}")]
    NotJson(serde_json::Error),
    #[error("it is not a JWKS, because it has no list `keys`")]
    NotJwks,
    #[error("it has no public key for signatures of the types RSA, P-256, P-384 or Ed25519")]
    NoKey,
    #[error("it is not a URL: {0}")]
    NotUrl(String),
    #[error("expected a path or an https URL; http is only for loopback")]
    Insecure,
    #[error("the keys don't come from an https URL")]
    NotHttps,
    #[error("it has no certificate in PEM format")]
    NoAuthority,
}
