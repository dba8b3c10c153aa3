//! Computes when to renew a ServiceAccount token. Signatures are not verified, since only the API
//! server issues and consumes tokens.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use crate::limits::MAX_CLOCK_SKEW;

/// Percentage of its lifetime after which a token is renewed (as upstream).
pub const TOKEN_RENEWAL_PERCENT: i64 = 80;
/// Maximum age of a token before renewal.
pub const TOKEN_MAX_AGE: SignedDuration = SignedDuration::from_hours(24);

#[derive(Deserialize)]
struct Claims {
    iat: i64,
    exp: i64,
}

/// Returns the renewal time, or `None` if the token is unparsable or issued in the future and must
/// be replaced now.
pub fn compute_renewal_time(token: &[u8], now: Timestamp) -> Option<Timestamp> {
    let (issued, age) =
        parse_times(token).filter(|(issued, _)| issued.duration_since(now) <= MAX_CLOCK_SKEW)?;
    issued.checked_add(age).ok()
}

/// Returns the renewal time of a token that was valid at, or issued after, `since`.
///
/// This tolerates clock skew. Otherwise a local clock ahead of the API server's would renew in a
/// tight loop, and one behind it would let the token expire.
pub fn compute_renewal_time_since(token: &[u8], since: Timestamp) -> Option<Timestamp> {
    let (issued, age) = parse_times(token)?;
    let due = issued.checked_add(age).ok()?;
    let latest = since.checked_add(age).ok()?;
    Some(if due > since { due.min(latest) } else { latest })
}

/// Returns the token's issue time and the age at which to renew it.
fn parse_times(token: &[u8]) -> Option<(Timestamp, SignedDuration)> {
    let text = std::str::from_utf8(token).ok()?;
    let claims = text.split('.').nth(1)?;
    let claims: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    let lifetime = claims.exp.checked_sub(claims.iat).filter(|lifetime| *lifetime > 0)?;
    let age = SignedDuration::from_secs(lifetime.checked_mul(TOKEN_RENEWAL_PERCENT)? / 100)
        .min(TOKEN_MAX_AGE);
    Some((Timestamp::from_second(claims.iat).ok()?, age))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_renewal_time() {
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
            assert_eq!(
                compute_renewal_time(token.as_bytes(), Timestamp::from_second(1000).unwrap())
                    .map(Timestamp::as_second),
                expected,
                "{token}"
            );
        }
    }

    #[test]
    fn renewal_tolerates_clock_skew() {
        let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(r#"{"iat": 1000, "exp": 2000}"#));
        for (now, due) in [(-9000, -8200), (1000, 1800), (1799, 1800), (1800, 2600), (9000, 9800)] {
            let now = Timestamp::from_second(now).unwrap();
            assert_eq!(
                compute_renewal_time_since(token.as_bytes(), now).map(Timestamp::as_second),
                Some(due),
                "{now}"
            );
        }
    }
}
