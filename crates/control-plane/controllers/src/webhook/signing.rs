//! The symmetric signature scheme of the Standard Webhooks specification.

use std::str::FromStr;

use base64::{Engine, prelude::BASE64_STANDARD};
use ring::hmac;

/// The shortest key that the specification recommends.
const MIN_KEY_BYTES: usize = 24;

/// An HMAC-SHA256 key, parsed from `whsec_BASE64`. `Debug` does not show it.
#[derive(Debug, Clone)]
pub struct SigningKey(hmac::Key);

/// The text is not a signing key.
#[derive(Debug, thiserror::Error)]
#[error(
    "expected whsec_ followed by at least {MIN_KEY_BYTES} bytes in base64; generate a key with: \
     echo whsec_$(head -c 32 /dev/urandom | base64)"
)]
pub struct InvalidKey;

impl FromStr for SigningKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        let encoded = text.trim().strip_prefix("whsec_").ok_or(InvalidKey)?;
        let bytes = BASE64_STANDARD.decode(encoded).ok().filter(|key| key.len() >= MIN_KEY_BYTES);
        Ok(SigningKey(hmac::Key::new(hmac::HMAC_SHA256, &bytes.ok_or(InvalidKey)?)))
    }
}

impl SigningKey {
    /// Returns the `webhook-signature` header. `timestamp` is in seconds since the Unix epoch.
    pub fn sign(&self, id: &str, timestamp: i64, body: &str) -> String {
        let tag = hmac::sign(&self.0, format!("{id}.{timestamp}.{body}").as_bytes());
        format!("v1,{}", BASE64_STANDARD.encode(tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_short_and_malformed_keys() {
        let encoded = BASE64_STANDARD.encode([7; MIN_KEY_BYTES]);
        assert!(format!("whsec_{encoded}\n").parse::<SigningKey>().is_ok());
        for text in ["", "whsec_", "whsec_AAAA", "whsec_not base64", &encoded] {
            assert!(text.parse::<SigningKey>().is_err(), "{text}");
        }
    }
}
