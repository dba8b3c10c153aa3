//! The key that signs ServiceAccount tokens (ES256).
//!
//! In: a private key as PEM, messages. Out: signatures, judgements on signatures, the public key as a JWK. Never: the private key, in any
//! form.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use piecework_json::{Value, json};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey},
};
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject};
use sha2::{Digest, Sha256};

use super::{Error, error::invalid};

/// JWS algorithm of this key (RFC 7518, 3.4).
pub(crate) const ALGORITHM: &str = "ES256";
/// Bytes of one coordinate of a point on P-256.
const COORDINATE_BYTES: usize = 32;

/// Signs and verifies ServiceAccount tokens; cheap to clone.
#[derive(Clone)]
pub struct TokenKey(Arc<Inner>);

struct Inner {
    pair: EcdsaKeyPair,
    random: SystemRandom,
    id: String,
}

impl TokenKey {
    /// A new private key as PEM (PKCS #8).
    pub(super) fn generate() -> Result<String, Error> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(invalid("key of tokens"))?;
        Ok(pair.serialize_pem())
    }

    pub(super) fn from_pem(pem: &str) -> Result<Self, Error> {
        let key = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(invalid("key of tokens"))?;
        let random = SystemRandom::new();
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.secret_pkcs8_der(), &random)
            .map_err(invalid("not a P-256 key"))?;
        let id = URL_SAFE_NO_PAD.encode(Sha256::digest(pair.public_key().as_ref()));
        Ok(TokenKey(Arc::new(Inner { pair, random, id })))
    }

    /// Names the key in tokens and in the published set of keys.
    pub(crate) fn id(&self) -> &str {
        &self.0.id
    }

    /// r and s side by side, as JWS wants them.
    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = self.0.pair.sign(&self.0.random, message).map_err(invalid("the token could not be signed"))?;
        Ok(signature.as_ref().to_vec())
    }

    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.0.pair.public_key().as_ref()).verify(message, signature).is_ok()
    }

    /// The public half (RFC 7517).
    pub(crate) fn jwk(&self) -> Value {
        // An uncompressed point: one byte of form, then both coordinates.
        let point = &self.0.pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(COORDINATE_BYTES);
        json!({
            "use": "sig", "kty": "EC", "kid": self.id(), "crv": "P-256", "alg": ALGORITHM,
            "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y),
        })
    }
}
