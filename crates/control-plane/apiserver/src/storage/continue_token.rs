//! Encodes the continue tokens of paginated lists (spec/api.md 6.3).
//!
//! A token holds the snapshot revision and the next key. The key is relative, so it cannot address
//! anything outside the collection.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use piecework_api::{decode::format_base64_error, status::Status};
use piecework_store::Revision;
use serde::{Deserialize, Serialize};

use crate::error::ApiResult;

const VERSION: &str = "meta.k8s.io/v1";

/// Where the next page starts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContinueToken {
    v: String,
    /// Snapshot revision; 0 continues at the latest state.
    pub(crate) rv: Revision,
    /// Next key, relative to the collection's prefix.
    pub(crate) start: String,
}

impl ContinueToken {
    pub(crate) fn new(revision: Revision, start: &str) -> Self {
        ContinueToken { v: VERSION.to_owned(), rv: revision, start: start.to_owned() }
    }

    pub(crate) fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    pub(crate) fn decode(text: &str) -> ApiResult<Self> {
        let invalid = |reason: &str| {
            Status::bad_request(format!(
                "invalid continue token: continue key is not valid: {reason}"
            ))
        };
        let bytes = URL_SAFE_NO_PAD
            .decode(text.trim_end_matches('='))
            .map_err(|error| invalid(&format_base64_error(text, &error)))?;
        let token: ContinueToken =
            serde_json::from_slice(&bytes).map_err(|error| invalid(&error.to_string()))?;
        if token.v != VERSION {
            return Err(invalid(&format!(
                "server does not recognize this encoded version {}",
                token.v
            ))
            .into());
        }
        if token.start.is_empty() {
            return Err(invalid("encoded start key empty (version meta.k8s.io/v1)").into());
        }
        if token.start.split('/').any(|part| part == "..") {
            return Err(invalid(&token.start).into());
        }
        Ok(token)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_invalid_tokens() {
        let token = ContinueToken::new(7, "default/pi");
        assert_eq!(ContinueToken::decode(&token.encode()).unwrap(), token);
        for (bad, reason) in [
            ("!!", "illegal base64 data at input byte 0"),
            ("e30", "server does not recognize this encoded version "),
            (
                &URL_SAFE_NO_PAD.encode(r#"{"v":"x","rv":1,"start":"a"}"#),
                "server does not recognize this encoded version x",
            ),
            (
                &URL_SAFE_NO_PAD.encode(r#"{"v":"meta.k8s.io/v1","rv":1}"#),
                "encoded start key empty (version meta.k8s.io/v1)",
            ),
            (&ContinueToken::new(1, "../x").encode(), "../x"),
        ] {
            let error = ContinueToken::decode(bad).unwrap_err().to_string();
            assert_eq!(
                error,
                format!("invalid continue token: continue key is not valid: {reason}"),
                "{bad}"
            );
        }
        assert!(ContinueToken::decode("").is_err());
    }
}
