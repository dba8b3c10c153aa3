//! When a ServiceAccount token has to be replaced.
//!
//! In: a token. Out: an instant. Never: a judgement on its signature: it came from the API server and goes back there.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use crate::limits::CLOCK_SET_BACK;

/// A token is replaced when this many percent of its time are over (upstream's number).
pub const TOKEN_RENEWAL_PERCENT: i64 = 80;
/// A token is replaced at the latest when it is this old.
pub const TOKEN_MAX_AGE: SignedDuration = SignedDuration::from_hours(24);

#[derive(Deserialize)]
struct Claims {
    iat: i64,
    exp: i64,
}

/// None: this is no token whose time can be read, or its time has not come; replace it now.
pub fn renewal(token: &[u8], now: Timestamp) -> Option<Timestamp> {
    let (issued, age) = times(token).filter(|(issued, _)| issued.duration_since(now) <= CLOCK_SET_BACK)?;
    issued.checked_add(age).ok()
}

/// The same for one that was found good at `begun` or issued since. A clock that is ahead of the API server's takes a new token for an old
/// one: without its time it would be replaced again and again, as fast as the server answers. One that is behind would let it expire.
pub fn renewal_since(token: &[u8], begun: Timestamp) -> Option<Timestamp> {
    let (issued, age) = times(token)?;
    let (due, latest) = (issued.checked_add(age).ok()?, begun.checked_add(age).ok()?);
    Some(if due > begun { due.min(latest) } else { latest })
}

/// When it was issued, and how old it may become.
fn times(token: &[u8]) -> Option<(Timestamp, SignedDuration)> {
    let text = std::str::from_utf8(token).ok()?;
    let claims = text.split('.').nth(1)?;
    let claims: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    let whole = claims.exp.checked_sub(claims.iat).filter(|whole| *whole > 0)?;
    let age = SignedDuration::from_secs(whole.checked_mul(TOKEN_RENEWAL_PERCENT)? / 100).min(TOKEN_MAX_AGE);
    Some((Timestamp::from_second(claims.iat).ok()?, age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_of_renewals() {
        let token = |claims: &str| format!("h.{}.s", URL_SAFE_NO_PAD.encode(claims));
        let cases = [
            (token(r#"{"iat": 1000, "exp": 2000}"#), Some(1800)),
            (token(r#"{"iat": 1000, "exp": 4607}"#), Some(3885)),
            (token(r#"{"iat": 0, "exp": 31536000}"#), Some(86400)),
            (token(r#"{"iat": 2000, "exp": 1000}"#), None),
            (token(r#"{"iat": 8000, "exp": 9000}"#), None),
            (token("{}"), None),
            ("not a token".into(), None),
            (String::new(), None),
        ];
        for (token, expected) in cases {
            assert_eq!(renewal(token.as_bytes(), Timestamp::from_second(1000).unwrap()).map(Timestamp::as_second), expected, "{token}");
        }
    }

    #[test]
    fn a_clock_that_differs_replaces_no_token_at_once_or_too_late() {
        let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(r#"{"iat": 1000, "exp": 2000}"#));
        for (now, due) in [(-9000, -8200), (1000, 1800), (1799, 1800), (1800, 2600), (9000, 9800)] {
            let now = Timestamp::from_second(now).unwrap();
            assert_eq!(renewal_since(token.as_bytes(), now).map(Timestamp::as_second), Some(due), "{now}");
        }
    }
}
