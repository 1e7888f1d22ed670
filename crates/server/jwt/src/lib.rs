//! Checks the JWTs of an identity provider, and maps their claims to principals and roles.
//!
//! A thread loads the provider's public keys from a [`KeySource`]. A [`Verifier`] uses the keys
//! that it has, so a call never waits for the provider.

mod crypto;
mod error;
mod keys;
pub mod limits;
mod loader;
mod mapping;
mod source;
#[cfg(test)]
mod tests;
mod verifier;

pub use error::{JwtError, KeysError};
pub use mapping::Mapping;
pub use source::KeySource;
pub use verifier::{Config, Verifier};
