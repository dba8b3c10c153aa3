//! Exchanges one-time sign-in codes for the bearer token, which lasts as long as the process.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use subtle::ConstantTimeEq;
use tokio::time::Instant;

/// How long an unused code is valid.
const CODE_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The limit on unused codes. A further one replaces the oldest.
const MAX_CODES: usize = 64;

/// Who can use a sign-in link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Anyone who knows it.
    Bearer,
    /// Only processes of this user. Such a link may appear on a command line.
    SameUser,
}

struct Code {
    secret: String,
    audience: Audience,
    expires_at: Instant,
}

/// The token and the unused codes.
pub struct Authenticator {
    token: String,
    codes: Mutex<VecDeque<Code>>,
}

impl Authenticator {
    /// Generates a token.
    pub fn new() -> Self {
        Self { token: generate_secret(), codes: Mutex::default() }
    }

    /// Returns a new code.
    pub fn issue_code(&self, audience: Audience) -> String {
        let secret = generate_secret();
        let expires_at = Instant::now() + CODE_LIFETIME;
        let mut codes = self.codes.lock();
        codes.push_front(Code { secret: secret.clone(), audience, expires_at });
        codes.truncate(MAX_CODES);
        secret
    }

    /// Consumes a valid code and returns the token. A refused attempt does not consume it.
    pub fn redeem(&self, secret: &str, is_same_user: impl FnOnce() -> bool) -> Option<&str> {
        let mut codes = self.codes.lock();
        codes.retain(|code| Instant::now() < code.expires_at);
        let position = codes.iter().position(|code| is_equal(&code.secret, secret))?;
        if codes[position].audience == Audience::SameUser && !is_same_user() {
            return None;
        }
        codes.remove(position);
        Some(&self.token)
    }

    /// Returns whether `token` is the token.
    pub fn accepts(&self, token: &str) -> bool {
        is_equal(&self.token, token)
    }
}

fn is_equal(secret: &str, candidate: &str) -> bool {
    secret.as_bytes().ct_eq(candidate.as_bytes()).into()
}

#[allow(clippy::disallowed_methods)] // Secrets must be unpredictable, even in tests.
fn generate_secret() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_users_cannot_redeem_or_consume_a_restricted_code() {
        let authenticator = Authenticator::new();
        let code = authenticator.issue_code(Audience::SameUser);
        assert_eq!(authenticator.redeem(&code, || false), None);
        assert!(authenticator.accepts(authenticator.redeem(&code, || true).unwrap()));
        assert_eq!(authenticator.redeem(&code, || true), None);
    }

    #[tokio::test(start_paused = true)]
    async fn codes_expire() {
        let authenticator = Authenticator::new();
        let [first, second] = [Audience::Bearer; 2].map(|any| authenticator.issue_code(any));
        tokio::time::advance(CODE_LIFETIME / 2).await;
        assert!(authenticator.redeem(&first, || false).is_some());
        tokio::time::advance(CODE_LIFETIME / 2).await;
        assert_eq!(authenticator.redeem(&second, || true), None);
    }
}
