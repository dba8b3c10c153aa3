//! JSON Web Signatures in their compact form (RFC 7515).
//!
//! In: claims, or a text that a caller sent. Out: the text, or claims that our key signed. Never: an algorithm other than the key's own (so
//! no
//! `none`), a judgement on the claims.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use piecework_json::json;
use serde::Deserialize;

use super::{INVALID, ISSUER, claims::Claims};
use crate::pki::{TOKEN_ALGORITHM, TokenKey};

/// Longest token that is looked at, in bytes.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: String,
}

pub(super) fn encode(key: &TokenKey, claims: &Claims) -> Result<String, String> {
    let header = json!({"alg": TOKEN_ALGORITHM, "kid": key.id()}).to_string();
    let claims = serde_json::to_vec(claims).map_err(|error| error.to_string())?;
    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let signature = key.sign(signed.as_bytes()).map_err(|error| error.to_string())?;
    Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// What our key signed; or, in upstream's words, why there is nothing.
pub(super) fn decode(key: &TokenKey, token: &str) -> Result<Claims, &'static str> {
    let Some((header, claims, signed, signature)) = parts(token).filter(|(_, claims, ..)| claims.iss == ISSUER) else {
        return Err(INVALID);
    };
    if header.kid != key.id() {
        return Err("invalid signature, no keys found");
    }
    if header.alg != TOKEN_ALGORITHM || !key.verifies(signed.as_bytes(), &signature) {
        return Err("go-jose/go-jose: error in cryptographic primitive");
    }
    Ok(claims)
}

/// Header, claims, the text that is signed, and its signature; nothing of it was checked.
fn parts(token: &str) -> Option<(Header, Claims, &str, Vec<u8>)> {
    if token.len() > MAX_TOKEN_BYTES {
        return None;
    }
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;
    let header = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
    let claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    Some((header, claims, signed, URL_SAFE_NO_PAD.decode(signature).ok()?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        authn::tokens::claims::{Kubernetes, Object},
        pki::Pki,
    };

    #[test]
    fn only_our_own_signature_counts() {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let key = Pki::open(here.path()).unwrap().token_key().unwrap();
        let other = Pki::open(there.path()).unwrap().token_key().unwrap();
        let claims = Claims {
            aud: vec![ISSUER.into()],
            exp: 2,
            iat: 1,
            iss: ISSUER.into(),
            jti: "j".into(),
            kubernetes: Kubernetes {
                namespace: "n".into(),
                node: None,
                pod: None,
                secret: None,
                serviceaccount: Object { name: "a".into(), uid: "u".into() },
            },
            nbf: 1,
            sub: "s".into(),
        };
        let token = encode(&key, &claims).unwrap();
        assert_eq!(decode(&key, &token).as_ref(), Ok(&claims));
        // The same key read again from its file.
        assert_eq!(decode(&Pki::open(here.path()).unwrap().token_key().unwrap(), &token).as_ref(), Ok(&claims));
        let parts: Vec<&str> = token.split('.').collect();
        let none = URL_SAFE_NO_PAD.encode(json!({"alg": "none", "kid": key.id()}).to_string());
        let changed = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&Claims { exp: 9, ..claims.clone() }).unwrap());
        let forged = [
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
            assert!(decode(&key, &text).is_err(), "{text}");
        }
    }
}
