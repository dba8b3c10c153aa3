//! The key that signs ServiceAccount tokens (ES256).

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{DecodingKey, EncodingKey};
use piecework_content::Digest;
use piecework_json::{Value, json};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject};

use super::{Error, error::invalid};

/// JWS algorithm of this key (RFC 7518, 3.4).
pub(crate) const ALGORITHM: &str = "ES256";
/// Bytes of one coordinate of a point on P-256.
const COORDINATE_BYTES: usize = 32;

/// Signs and verifies ServiceAccount tokens; cheap to clone.
#[derive(Clone)]
pub struct TokenKey(Arc<KeyMaterial>);

struct KeyMaterial {
    encoding_key: EncodingKey,
    /// An uncompressed P-256 point.
    public_key: Vec<u8>,
    id: String,
}

impl TokenKey {
    /// Generates a private key as PKCS #8 PEM.
    pub(super) fn generate() -> Result<String, Error> {
        let pair =
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(invalid("token signing key"))?;
        Ok(pair.serialize_pem())
    }

    pub(super) fn from_pem(pem: &str) -> Result<Self, Error> {
        let key = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes())
            .map_err(invalid("token signing key"))?;
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256)
            .map_err(invalid("not a P-256 key"))?;
        let encoding_key = EncodingKey::from_ec_der(key.secret_pkcs8_der());
        let public_key = pair.public_key_raw().to_vec();
        let id = URL_SAFE_NO_PAD.encode(Digest::of(&public_key).as_bytes());
        Ok(TokenKey(Arc::new(KeyMaterial { encoding_key, public_key, id })))
    }

    /// Returns the key ID used in tokens and in the published key set.
    pub(crate) fn id(&self) -> &str {
        &self.0.id
    }

    pub(crate) fn encoding_key(&self) -> &EncodingKey {
        &self.0.encoding_key
    }

    pub(crate) fn decoding_key(&self) -> DecodingKey {
        // Despite its name, `from_ec_der` expects the raw point.
        DecodingKey::from_ec_der(&self.0.public_key)
    }

    /// Returns the public key as a JWK (RFC 7517).
    pub(crate) fn to_jwk(&self) -> Value {
        // An uncompressed point is a format byte followed by both coordinates.
        let point = &self.0.public_key[1..];
        let (x, y) = point.split_at(COORDINATE_BYTES);
        json!({
            "use": "sig", "kty": "EC", "kid": self.id(), "crv": "P-256", "alg": ALGORITHM,
            "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y),
        })
    }
}
