//! Signs and verifies tokens as JWTs (RFC 7519).
//!
//! Only ES256 signatures by the server's own key are accepted. The caller checks lifetime and
//! audience, using the server's injected clock.

use jsonwebtoken::{Algorithm, Header, Validation};
use serde::{Serialize, de::DeserializeOwned};

use super::{INVALID, ISSUER};
use crate::pki::TokenKey;

/// Maximum token size in bytes.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// Signs `claims` and returns the token.
pub(crate) fn encode(key: &TokenKey, claims: &impl Serialize) -> Result<String, String> {
    // Kubernetes omits `typ`.
    let header =
        Header { typ: None, kid: Some(key.id().to_owned()), ..Header::new(Algorithm::ES256) };
    jsonwebtoken::encode(&header, claims, key.encoding_key())
        .map_err(|error| format!("failed to sign the token: {error}"))
}

/// Verifies the issuer and signature of `token`. Error messages match those of Kubernetes.
pub(crate) fn decode<C: DeserializeOwned>(key: &TokenKey, token: &str) -> Result<C, &'static str> {
    if token.len() > MAX_TOKEN_BYTES {
        return Err(INVALID);
    }
    if read_key_id::<C>(key, token).ok_or(INVALID)? != key.id() {
        return Err("invalid signature, no keys found");
    }
    jsonwebtoken::decode(token, &key.decoding_key(), &build_validation())
        .map(|token| token.claims)
        .map_err(|_| "go-jose/go-jose: error in cryptographic primitive")
}

/// Returns the unverified key ID, or `None` if `token` is malformed or names another issuer.
fn read_key_id<C: DeserializeOwned>(key: &TokenKey, token: &str) -> Option<String> {
    let mut validation = build_validation();
    validation.insecure_disable_signature_validation();
    jsonwebtoken::decode::<C>(token, &key.decoding_key(), &validation).ok()?.header.kid
}

fn build_validation() -> Validation {
    let mut validation = Validation::new(Algorithm::ES256);
    validation.set_issuer(&[ISSUER]);
    validation.set_required_spec_claims(&["iss"]);
    validation.validate_aud = false;
    // These two checks would read the system clock.
    validation.validate_exp = false;
    validation.validate_nbf = false;
    validation
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
    use jsonwebtoken::EncodingKey;
    use piecework_json::json;

    use super::*;
    use crate::{
        authn::tokens::claims::{Claims, ObjectRef, PrivateClaims},
        pki::Pki,
    };

    #[test]
    fn rejects_forged_tokens() {
        let dir = tempfile::tempdir().unwrap();
        let other_dir = tempfile::tempdir().unwrap();
        let key = Pki::open(dir.path()).unwrap().load_token_key().unwrap();
        let other = Pki::open(other_dir.path()).unwrap().load_token_key().unwrap();
        let claims = Claims {
            aud: vec![ISSUER.into()],
            exp: 2,
            iat: 1,
            iss: ISSUER.into(),
            jti: "j".into(),
            kubernetes: PrivateClaims {
                namespace: "n".into(),
                node: None,
                pod: None,
                secret: None,
                serviceaccount: ObjectRef { name: "a".into(), uid: "u".into() },
            },
            nbf: 1,
            sub: "s".into(),
        };
        let token = encode(&key, &claims).unwrap();
        assert_eq!(decode::<Claims>(&key, &token).as_ref(), Ok(&claims));
        // The token still verifies after the key is reloaded from disk.
        assert_eq!(
            decode::<Claims>(&Pki::open(dir.path()).unwrap().load_token_key().unwrap(), &token)
                .as_ref(),
            Ok(&claims)
        );
        let parts: Vec<&str> = token.split('.').collect();
        // Tokens that are already in use have exactly this header.
        assert_eq!(
            parts[0],
            URL_SAFE_NO_PAD.encode(json!({"alg": "ES256", "kid": key.id()}).to_string())
        );
        // Algorithm confusion: an HMAC whose secret is the published key.
        let coordinate =
            |name: &str| URL_SAFE_NO_PAD.decode(key.to_jwk()[name].as_str().unwrap()).unwrap();
        let public_key =
            EncodingKey::from_secret(&[vec![4], coordinate("x"), coordinate("y")].concat());
        let hmac = Header { kid: Some(key.id().into()), ..Header::new(Algorithm::HS256) };
        let none = URL_SAFE_NO_PAD.encode(json!({"alg": "none", "kid": key.id()}).to_string());
        let changed = URL_SAFE_NO_PAD
            .encode(serde_json::to_vec(&Claims { exp: 9, ..claims.clone() }).unwrap());
        let forged = [
            jsonwebtoken::encode(&hmac, &claims, &public_key).unwrap(),
            encode(&key, &Claims { iss: "https://example.com".into(), ..claims.clone() }).unwrap(),
            encode(&other, &claims).unwrap(),
            format!("{}.{changed}.{}", parts[0], parts[2]),
            format!("{none}.{}.", parts[1]),
            format!("{none}.{}.{}", parts[1], parts[2]),
            format!("{}.{}", parts[0], parts[1]),
            format!("{}.{}.{}", parts[0], parts[1], &parts[2][..parts[2].len() - 2]),
            format!("{token}{}", "A".repeat(MAX_TOKEN_BYTES)),
            "..".into(),
            String::new(),
        ];
        for text in forged {
            assert!(decode::<Claims>(&key, &text).is_err(), "{text}");
        }
    }
}
