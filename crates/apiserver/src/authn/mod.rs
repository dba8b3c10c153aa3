//! Who asks (spec/api.md 7).
//!
//! In: the verified client certificate of a connection, a bearer token, or an identity set by this process. Out: an `Identity`; nobody is
//! `system:anonymous`. Never: an identity taken from a path, a body, or a header other than a token that verifies. Only `listener` and
//! `in_process` vouch for one.

mod bootstrap_tokens;
pub(crate) mod static_tokens;
pub(crate) mod tokens;

use std::sync::{Arc, OnceLock};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{
    HeaderMap, HeaderValue,
    header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL},
};
use piecework_api::{bootstrap_token::Token, status::Status};
use x509_parser::prelude::{FromDer, X509Certificate};

use self::static_tokens::StaticTokens;
use crate::{error::Outcome, identity::Identity, pki::TokenKey, random::Identifiers, storage::Storage};

/// The keys and tokens that credentials are verified against.
pub(crate) struct Authenticator {
    storage: Arc<Storage>,
    identifiers: Arc<Identifiers>,
    pub(crate) token_key: TokenKey,
    pub(crate) static_tokens: OnceLock<StaticTokens>,
}

impl Authenticator {
    pub(crate) fn new(storage: Arc<Storage>, identifiers: Arc<Identifiers>, token_key: TokenKey) -> Self {
        Authenticator { storage, identifiers, token_key, static_tokens: OnceLock::new() }
    }
}

/// CN is the user, every O a group. None when the certificate has no CN.
pub(crate) fn from_certificate(der: &[u8]) -> Option<Identity> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let subject = certificate.subject();
    let user = subject.iter_common_name().next()?.as_str().ok()?.to_owned();
    if user.is_empty() {
        return None;
    }
    let groups = subject.iter_organization().filter_map(|group| group.as_str().ok()).map(str::to_owned).collect();
    Some(Identity { user, groups, ..Identity::default() })
}

/// When a certificate ends, in seconds since 1970.
pub(crate) fn end_of_certificate(der: &[u8]) -> Option<i64> {
    Some(X509Certificate::from_der(der).ok()?.1.validity().not_after.timestamp())
}

/// Who sent a request: the certificate or this process if they say so, else a bearer token, else nobody. 401 for a token that does not
/// hold.
pub(crate) async fn authenticate(
    authenticator: &Authenticator,
    vouched: Option<Arc<Identity>>,
    headers: &HeaderMap,
) -> Outcome<Arc<Identity>> {
    if let Some(identity) = vouched {
        return Ok(identity);
    }
    let Some(token) = bearer(headers) else { return Ok(Identity::anonymous().into()) };
    match of_token(authenticator, token, &[tokens::ISSUER.to_owned()]).await? {
        Ok((identity, _)) => Ok(identity.into()),
        Err(why) => {
            tracing::debug!(why, "a bearer token was refused");
            Err(Status::unauthorized().into())
        }
    }
}

/// Who a token stands for, and for which of the audiences; or why for nobody. Tokens that name no audience are for this server.
pub(crate) async fn of_token(
    authenticator: &Authenticator,
    token: &str,
    audiences: &[String],
) -> Outcome<Result<(Identity, Vec<String>), String>> {
    let here: Vec<String> = audiences.iter().filter(|audience| *audience == tokens::ISSUER).cloned().collect();
    let identity = match (authenticator.static_tokens.get().and_then(|tokens| tokens.identity(token)), Token::parse(token)) {
        (Some(identity), _) => Ok(identity.clone()),
        (None, Some(token)) => bootstrap_tokens::authenticate(authenticator, &token).await?,
        (None, None) => return tokens::authenticate(authenticator, token, audiences).await,
    };
    Ok(match identity {
        Ok(identity) if !here.is_empty() => Ok((identity, here)),
        Ok(_) => Err(tokens::INVALID.to_owned()),
        // Why one of these does not hold is for the log only.
        Err(why) => {
            tracing::debug!(why, "a bootstrap token was refused");
            Err(tokens::INVALID.to_owned())
        }
    })
}

/// Browsers cannot set `Authorization` for a WebSocket: they name a protocol of this kind, with the token in base64url.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Moves such a token to where all others are, so that nobody agrees to it as a protocol or passes it on.
pub(crate) fn take_protocol_token(headers: &mut HeaderMap) {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|line| line.to_str().ok());
    let words = lines.flat_map(|line| line.split(',')).map(str::trim);
    let (tokens, others): (Vec<&str>, Vec<&str>) = words.partition(|word| word.starts_with(TOKEN_PROTOCOL));
    let Some(token) = tokens.first().and_then(|word| word.strip_prefix(TOKEN_PROTOCOL)) else { return };
    // What is no base64 is no token either.
    let token = BASE64_URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let value =
        token.and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok()).unwrap_or(HeaderValue::from_static("Bearer -"));
    let others = HeaderValue::from_str(&others.join(", ")).ok().filter(|others| !others.is_empty());
    headers.entry(AUTHORIZATION).or_insert(value);
    match others {
        Some(others) => headers.insert(SEC_WEBSOCKET_PROTOCOL, others),
        None => headers.remove(SEC_WEBSOCKET_PROTOCOL),
    };
}

/// The token of `Authorization: Bearer TOKEN`; another scheme is as good as none.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?;
    let Ok(text) = value.to_str() else { return Some("") };
    let (scheme, token) = text.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn tokens_that_are_protocols() {
        // (protocols sent, protocols left, token)
        let cases = [
            ("base64url.bearer.authorization.k8s.io.dG9rZW4, v4.channel.k8s.io", Some("v4.channel.k8s.io"), Some("token")),
            ("a,b,base64url.bearer.authorization.k8s.io.dG9rZW4", Some("a, b"), Some("token")),
            ("base64url.bearer.authorization.k8s.io.dG9rZW4", None, Some("token")),
            ("base64url.bearer.authorization.k8s.io.!, x", Some("x"), Some("-")),
            ("v4.channel.k8s.io", Some("v4.channel.k8s.io"), None),
        ];
        for (sent, left, token) in cases {
            let mut headers = HeaderMap::from_iter([(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(sent))]);
            take_protocol_token(&mut headers);
            assert_eq!(headers.get(SEC_WEBSOCKET_PROTOCOL).map(|value| value.to_str().unwrap()), left, "{sent}");
            assert_eq!(bearer(&headers), token, "{sent}");
        }
        let mut both = HeaderMap::from_iter([
            (AUTHORIZATION, HeaderValue::from_static("Bearer own")),
            (SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("base64url.bearer.authorization.k8s.io.dG9rZW4")),
        ]);
        take_protocol_token(&mut both);
        assert_eq!(bearer(&both), Some("own"));
    }
}
