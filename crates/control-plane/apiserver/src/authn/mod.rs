//! Authenticates requests (spec/api.md 7).
//!
//! An identity comes from a verified client certificate, an in-process client or a verified bearer
//! token. Requests without credentials are `system:anonymous`. Only `listener` and `in_process` may
//! supply an already verified identity.

mod bootstrap_tokens;
pub(crate) mod member_tokens;
pub(crate) mod static_tokens;
pub(crate) mod team;
pub(crate) mod tokens;

use std::sync::{Arc, OnceLock};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use http::{
    HeaderMap, HeaderValue,
    header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL},
};
use piecework_api::{bootstrap_token::Token, status::Status};
use x509_parser::prelude::{FromDer, X509Certificate};

use self::{static_tokens::StaticTokens, team::Team};
use crate::{
    error::ApiResult, identity::Identity, pki::TokenKey, random::Identifiers, storage::Storage,
};

/// The keys and tokens that credentials are verified against.
pub(crate) struct Authenticator {
    storage: Arc<Storage>,
    identifiers: Arc<Identifiers>,
    pub(crate) token_key: TokenKey,
    pub(crate) static_tokens: OnceLock<StaticTokens>,
    pub(crate) team: OnceLock<Arc<Team>>,
}

impl Authenticator {
    pub(crate) fn new(
        storage: Arc<Storage>,
        identifiers: Arc<Identifiers>,
        token_key: TokenKey,
    ) -> Self {
        Authenticator {
            storage,
            identifiers,
            token_key,
            static_tokens: OnceLock::new(),
            team: OnceLock::new(),
        }
    }
}

/// Maps the subject's CN to the user and each O to a group. Returns `None` if there is no CN.
pub(crate) fn parse_certificate_identity(der: &[u8]) -> Option<Identity> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let subject = certificate.subject();
    let user = subject.iter_common_name().next()?.as_str().ok()?.to_owned();
    if user.is_empty() {
        return None;
    }
    let groups = subject
        .iter_organization()
        .filter_map(|group| group.as_str().ok())
        .map(str::to_owned)
        .collect();
    Some(Identity { user, groups, ..Identity::default() })
}

/// Returns the certificate's expiry as a Unix timestamp in seconds.
pub(crate) fn parse_certificate_expiry(der: &[u8]) -> Option<i64> {
    Some(X509Certificate::from_der(der).ok()?.1.validity().not_after.timestamp())
}

/// Returns the transport's identity if there is one, otherwise that of the bearer token, otherwise
/// anonymous. Fails with 401 for an invalid token.
pub(crate) async fn authenticate(
    authenticator: &Authenticator,
    transport_identity: Option<Arc<Identity>>,
    headers: &HeaderMap,
) -> ApiResult<Arc<Identity>> {
    if let Some(identity) = transport_identity {
        return Ok(identity);
    }
    let Some(token) = parse_bearer_token(headers) else { return Ok(Identity::anonymous().into()) };
    match authenticate_token(authenticator, token, &[tokens::ISSUER.to_owned()]).await? {
        Ok((identity, _)) => Ok(identity.into()),
        Err(reason) if token.starts_with(member_tokens::PREFIX) => {
            Err(Status { message: reason, ..Status::unauthorized() }.into())
        }
        Err(reason) => {
            tracing::debug!(reason, "rejected bearer token");
            Err(Status::unauthorized().into())
        }
    }
}

/// Returns the token's identity and its matching audiences, or the reason for rejecting it. Tokens
/// without an audience are valid only for this server.
pub(crate) async fn authenticate_token(
    authenticator: &Authenticator,
    token: &str,
    audiences: &[String],
) -> ApiResult<Result<(Identity, Vec<String>), String>> {
    let verdict = verify_token(authenticator, token, audiences).await?;
    if let (Ok((identity, _)), Some(team)) = (&verdict, authenticator.team.get())
        && let Some(account) = team::find_account(&authenticator.storage, identity).await?
        && let Err(reason) = team.check_member(&account).await?
    {
        return Ok(Err(reason));
    }
    Ok(verdict)
}

async fn verify_token(
    authenticator: &Authenticator,
    token: &str,
    audiences: &[String],
) -> ApiResult<Result<(Identity, Vec<String>), String>> {
    let server_audiences: Vec<String> =
        audiences.iter().filter(|audience| *audience == tokens::ISSUER).cloned().collect();
    let identity = match (
        authenticator.static_tokens.get().and_then(|tokens| tokens.find_identity(token)),
        Token::parse(token),
    ) {
        (Some(identity), _) => Ok(identity.clone()),
        (None, Some(token)) => bootstrap_tokens::authenticate(authenticator, &token).await?,
        (None, None) => match token.strip_prefix(member_tokens::PREFIX) {
            Some(token) => match member_tokens::authenticate(authenticator, token).await? {
                Err(reason) => return Ok(Err(reason)),
                identity => identity,
            },
            None => return tokens::authenticate(authenticator, token, audiences).await,
        },
    };
    Ok(match identity {
        Ok(identity) if !server_audiences.is_empty() => Ok((identity, server_audiences)),
        Ok(_) => Err(tokens::INVALID.to_owned()),
        // Log the reason without revealing it to the client.
        Err(reason) => {
            tracing::debug!(reason, "rejected bootstrap token");
            Err(tokens::INVALID.to_owned())
        }
    })
}

/// Browsers cannot set `Authorization` on a WebSocket, so they send a subprotocol with this prefix
/// followed by the token in base64url.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

/// Moves a subprotocol token to the `Authorization` header, so that it is neither negotiated as a
/// protocol nor forwarded.
pub(crate) fn take_protocol_token(headers: &mut HeaderMap) {
    let lines =
        headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|line| line.to_str().ok());
    let protocols = lines.flat_map(|line| line.split(',')).map(str::trim);
    let (tokens, others): (Vec<&str>, Vec<&str>) =
        protocols.partition(|protocol| protocol.starts_with(TOKEN_PROTOCOL));
    let Some(token) = tokens.first().and_then(|protocol| protocol.strip_prefix(TOKEN_PROTOCOL))
    else {
        return;
    };
    // Invalid base64 becomes a token that fails authentication.
    let token =
        BASE64_URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let value = token
        .and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok())
        .unwrap_or(HeaderValue::from_static("Bearer -"));
    let others = HeaderValue::from_str(&others.join(", ")).ok().filter(|others| !others.is_empty());
    headers.entry(AUTHORIZATION).or_insert(value);
    match others {
        Some(others) => headers.insert(SEC_WEBSOCKET_PROTOCOL, others),
        None => headers.remove(SEC_WEBSOCKET_PROTOCOL),
    };
}

/// Returns the token in `Authorization: Bearer TOKEN`. Other schemes are ignored.
fn parse_bearer_token(headers: &HeaderMap) -> Option<&str> {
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
    fn extracts_token_from_websocket_protocol() {
        // (protocols sent, protocols left, token)
        let cases = [
            (
                "base64url.bearer.authorization.k8s.io.dG9rZW4, v4.channel.k8s.io",
                Some("v4.channel.k8s.io"),
                Some("token"),
            ),
            ("a,b,base64url.bearer.authorization.k8s.io.dG9rZW4", Some("a, b"), Some("token")),
            ("base64url.bearer.authorization.k8s.io.dG9rZW4", None, Some("token")),
            ("base64url.bearer.authorization.k8s.io.!, x", Some("x"), Some("-")),
            ("v4.channel.k8s.io", Some("v4.channel.k8s.io"), None),
        ];
        for (sent, remaining, token) in cases {
            let mut headers =
                HeaderMap::from_iter([(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(sent))]);
            take_protocol_token(&mut headers);
            assert_eq!(
                headers.get(SEC_WEBSOCKET_PROTOCOL).map(|value| value.to_str().unwrap()),
                remaining,
                "{sent}"
            );
            assert_eq!(parse_bearer_token(&headers), token, "{sent}");
        }
        let mut both = HeaderMap::from_iter([
            (AUTHORIZATION, HeaderValue::from_static("Bearer own")),
            (
                SEC_WEBSOCKET_PROTOCOL,
                HeaderValue::from_static("base64url.bearer.authorization.k8s.io.dG9rZW4"),
            ),
        ]);
        take_protocol_token(&mut both);
        assert_eq!(parse_bearer_token(&both), Some("own"));
    }
}
