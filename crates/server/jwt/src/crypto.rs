//! Lets jsonwebtoken check signatures with ring. There is no HMAC here, and nothing can sign.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::error::Unspecified;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: new_verifier,
    // Only for creating JWKs and their thumbprints.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Call it before the first signature is checked.
pub(crate) fn install() {
    // Fails if it is already installed.
    let _ = PROVIDER.install_default();
}

fn new_verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>, Error> {
    if algorithm.family() != key.family() {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() }))
}

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl RingVerifier {
    fn rsa(
        &self,
        parameters: &RsaParameters,
        message: &[u8],
        signed: &[u8],
    ) -> Result<(), Unspecified> {
        let DecodingKeyKind::RsaModulusExponent { n, e } = self.key.kind() else {
            return Err(Unspecified);
        };
        // Some providers put a zero byte before the modulus, and ring refuses that.
        let n = n.strip_prefix(&[0]).unwrap_or(n.as_slice());
        RsaPublicKeyComponents { n, e: e.as_slice() }.verify(parameters, message, signed)
    }

    fn curve(
        &self,
        curve: &'static dyn VerificationAlgorithm,
        message: &[u8],
        signed: &[u8],
    ) -> Result<(), Unspecified> {
        let point = self.key.try_get_as_bytes().map_err(|_| Unspecified)?;
        UnparsedPublicKey::new(curve, point).verify(message, signed)
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl jsonwebtoken::signature::Verifier<Vec<u8>> for RingVerifier {
    fn verify(
        &self,
        message: &[u8],
        signed: &Vec<u8>,
    ) -> Result<(), jsonwebtoken::signature::Error> {
        let outcome = match self.algorithm {
            Algorithm::RS256 => self.rsa(&signature::RSA_PKCS1_2048_8192_SHA256, message, signed),
            Algorithm::RS384 => self.rsa(&signature::RSA_PKCS1_2048_8192_SHA384, message, signed),
            Algorithm::RS512 => self.rsa(&signature::RSA_PKCS1_2048_8192_SHA512, message, signed),
            Algorithm::PS256 => self.rsa(&signature::RSA_PSS_2048_8192_SHA256, message, signed),
            Algorithm::PS384 => self.rsa(&signature::RSA_PSS_2048_8192_SHA384, message, signed),
            Algorithm::PS512 => self.rsa(&signature::RSA_PSS_2048_8192_SHA512, message, signed),
            Algorithm::ES256 => self.curve(&signature::ECDSA_P256_SHA256_FIXED, message, signed),
            Algorithm::ES384 => self.curve(&signature::ECDSA_P384_SHA384_FIXED, message, signed),
            Algorithm::EdDSA => self.curve(&signature::ED25519, message, signed),
            _ => Err(Unspecified),
        };
        outcome.map_err(|_| jsonwebtoken::signature::Error::new())
    }
}
