//! Bootstrap tokens, which authenticate nodes before they have certificates.
//!
//! As upstream, each token is a Secret of type `bootstrap.kubernetes.io/token` in `kube-system`,
//! named after the token ID. Tokens also sign the cluster info with a detached HS256 JWS (RFC
//! 7515). Token secrets are compared in constant time.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use jiff::Timestamp;
use piecework_json::{Value, json};
use ring::hmac;

use crate::{meta, time};

/// Namespace of bootstrap token Secrets.
pub const NAMESPACE: &str = "kube-system";
/// Type of bootstrap token Secrets.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Secret name prefix, followed by the token ID.
pub const SECRET_PREFIX: &str = "bootstrap-token-";
/// User name prefix, followed by the token ID.
pub const USER_PREFIX: &str = "system:bootstrap:";
/// Group of all bootstrap tokens. Extra groups start with this name and a colon.
pub const GROUP: &str = "system:bootstrappers";
/// Namespace of the public cluster info ConfigMap that tokens sign.
pub const CLUSTER_INFO_NAMESPACE: &str = "kube-public";
/// Name of the cluster info ConfigMap.
pub const CLUSTER_INFO: &str = "cluster-info";
/// Key of the signed entry, a kubeconfig without credentials.
pub const KUBECONFIG: &str = "kubeconfig";
/// Key prefix of signature entries, followed by the token ID.
pub const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

/// Length of the public token ID.
pub const ID_LENGTH: usize = 6;
/// Length of the token secret.
pub const SECRET_LENGTH: usize = 16;

/// A token's public ID and secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub id: String,
    pub secret: String,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}.<secret>", self.id)
    }
}

impl Token {
    /// Parses a token of the form `abcdef.0123456789abcdef`.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        let is_valid = |part: &str, length| {
            part.len() == length
                && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        };
        (is_valid(id, ID_LENGTH) && is_valid(secret, SECRET_LENGTH))
            .then(|| Token { id: id.into(), secret: secret.into() })
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes())
    }

    fn build_signing_input(&self, content: &str) -> (String, String) {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": "HS256", "kid": self.id}).to_string());
        (header.clone(), format!("{header}.{}", URL_SAFE_NO_PAD.encode(content)))
    }

    /// Returns a detached JWS signature of `content`.
    pub fn sign(&self, content: &str) -> String {
        let (header, text) = self.build_signing_input(content);
        format!("{header}..{}", URL_SAFE_NO_PAD.encode(hmac::sign(&self.key(), text.as_bytes())))
    }

    /// Returns true if `signature` is this token's signature of `content`.
    pub fn verify(&self, content: &str, signature: &str) -> bool {
        let parts: Vec<&str> = signature.split('.').collect();
        let [header, "", tag] = parts.as_slice() else { return false };
        let decoded = URL_SAFE_NO_PAD
            .decode(header)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
        let (Some(decoded), Ok(tag)) = (decoded, URL_SAFE_NO_PAD.decode(tag)) else { return false };
        let text = format!("{header}.{}", URL_SAFE_NO_PAD.encode(content));
        decoded["alg"] == "HS256"
            && decoded["kid"] == self.id.as_str()
            && hmac::verify(&self.key(), text.as_bytes(), &tag).is_ok()
    }

    /// Compares two tokens in constant time.
    pub fn constant_time_eq(&self, other: &Token) -> bool {
        let tag = hmac::sign(&self.key(), self.id.as_bytes());
        hmac::verify(&other.key(), other.id.as_bytes(), tag.as_ref()).is_ok()
    }
}

/// A token and its settings, as stored in a Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    pub token: Token,
    /// Groups that the bearer is authenticated with.
    pub groups: Vec<String>,
    /// True if the token may authenticate to the API server.
    pub authenticates: bool,
    /// True if the token may sign the cluster info.
    pub signs: bool,
    /// Expiration time, or `None` if the token never expires.
    pub expires: Option<Timestamp>,
}

/// The reason a Secret is not a valid bootstrap token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The Secret has another type or namespace.
    #[error("the Secret is not of type {SECRET_TYPE} in {NAMESPACE}")]
    NotABootstrapSecret,
    /// `token-id` or `token-secret` is missing or malformed.
    #[error("token-id or token-secret is missing or malformed")]
    MalformedToken,
    /// The name does not match `token-id`.
    #[error("the Secret name does not match token-id")]
    NameMismatch,
    /// `expiration` is not a timestamp.
    #[error("expiration {value:?}: {reason}")]
    InvalidExpiration { value: String, reason: String },
    /// An extra group is not a valid bootstrapper group.
    #[error("auth-extra-groups: {0:?} must start with {GROUP}: and contain only a-z, 0-9, : and -")]
    InvalidGroup(String),
}

impl BootstrapToken {
    /// Reads a token from a Secret's JSON representation.
    ///
    /// # Errors
    ///
    /// Fails if the Secret's type, namespace, name or data is invalid. Log the error, but do not
    /// return it to the bearer.
    pub fn from_secret(secret: &Value) -> Result<Self, SecretError> {
        if secret["type"] != SECRET_TYPE || meta::namespace(secret) != NAMESPACE {
            return Err(SecretError::NotABootstrapSecret);
        }
        let text = |name: &str| {
            let bytes = secret["data"][name].as_str().and_then(|text| STANDARD.decode(text).ok());
            bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default()
        };
        let token = Token::parse(&format!("{}.{}", text("token-id"), text("token-secret")))
            .ok_or(SecretError::MalformedToken)?;
        if meta::name(secret) != format!("{SECRET_PREFIX}{}", token.id) {
            return Err(SecretError::NameMismatch);
        }
        let expires = match text("expiration") {
            time if time.is_empty() => None,
            time => Some(time.parse::<Timestamp>().map_err(|error| {
                SecretError::InvalidExpiration { value: time, reason: error.to_string() }
            })?),
        };
        let mut groups = vec![GROUP.to_owned()];
        for group in
            text("auth-extra-groups").split(',').map(str::trim).filter(|group| !group.is_empty())
        {
            if !is_valid_group(group) {
                return Err(SecretError::InvalidGroup(group.to_owned()));
            }
            groups.push(group.to_owned());
        }
        let is_true = |name: &str| text(name) == "true";
        Ok(BootstrapToken {
            token,
            groups,
            authenticates: is_true("usage-bootstrap-authentication"),
            signs: is_true("usage-bootstrap-signing"),
            expires,
        })
    }

    /// Returns true if the token has expired at `now`.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|expiry| expiry <= now)
    }
}

/// Returns true for `system:bootstrappers:` followed by up to 256 of `a-z`, `0-9`, `:` and `-`,
/// ending in a letter or digit.
pub fn is_valid_group(group: &str) -> bool {
    const MAX_LENGTH: usize = 256;
    let Some(rest) = group.strip_prefix(GROUP).and_then(|rest| rest.strip_prefix(':')) else {
        return false;
    };
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    rest.len() <= MAX_LENGTH
        && rest.bytes().all(|byte| is_alphanumeric(byte) || byte == b':' || byte == b'-')
        && rest.bytes().last().is_some_and(is_alphanumeric)
}

/// Builds the Secret for a new token.
pub fn build_secret(
    token: &Token,
    expires: Option<Timestamp>,
    extra_groups: &[String],
    description: &str,
) -> Value {
    let mut data = json!({
        "token-id": token.id, "token-secret": token.secret,
        "usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true",
    });
    if let Some(expires) = expires {
        data["expiration"] = json!(time::to_rfc3339(expires));
    }
    if !extra_groups.is_empty() {
        data["auth-extra-groups"] = json!(extra_groups.join(","));
    }
    if !description.is_empty() {
        data["description"] = json!(description);
    }
    json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE, "stringData": data,
        "metadata": {"name": format!("{SECRET_PREFIX}{}", token.id), "namespace": NAMESPACE},
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_compares_tokens() {
        assert!(Token::parse("abcdef.0123456789abcdef").is_some());
        for text in [
            "",
            "abcdef",
            "abcde.0123456789abcdef",
            "abcdef.0123456789abcde",
            "Abcdef.0123456789abcdef",
            "abcdef.0123456789abcdef.x",
        ] {
            assert!(Token::parse(text).is_none(), "{text}");
        }
        let token = Token::parse("abcdef.0123456789abcdef").unwrap();
        assert_eq!(format!("{token:?}"), "abcdef.<secret>");
        assert!(
            token.constant_time_eq(&token.clone())
                && !token.constant_time_eq(&Token::parse("abcdef.0123456789abcdee").unwrap())
        );
    }

    #[test]
    fn signatures() {
        let token = Token::parse("abcdef.0123456789abcdef").unwrap();
        let signature = token.sign("content");
        assert!(signature.starts_with("eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9.."), "{signature}");
        assert!(token.verify("content", &signature));
        assert!(!token.verify("other", &signature));
        assert!(!Token::parse("abcdef.0123456789abcdee").unwrap().verify("content", &signature));
        assert!(!Token::parse("bbcdef.0123456789abcdef").unwrap().verify("content", &signature));
        for text in
            ["", "a..b", "..", &signature.replace("..", ".x."), &signature[..signature.len() - 2]]
        {
            assert!(!token.verify("content", text), "{text}");
        }
    }

    #[test]
    fn secrets() {
        let encode = |pairs: &[(&str, &str)]| {
            let data: piecework_json::Map = pairs
                .iter()
                .map(|(name, value)| ((*name).to_owned(), json!(STANDARD.encode(value))))
                .collect();
            json!({
                "type": SECRET_TYPE,
                "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"},
                "data": data,
            })
        };
        let plain = [("token-id", "abcdef"), ("token-secret", "0123456789abcdef")];
        let secret_with =
            |extra: &[(&'static str, &'static str)]| encode(&[&plain[..], extra].concat());
        let token = BootstrapToken::from_secret(&secret_with(&[
            ("usage-bootstrap-authentication", "true"),
            ("expiration", "2026-01-01T00:00:00Z"),
            ("auth-extra-groups", "system:bootstrappers:a,system:bootstrappers:b-c"),
        ]))
        .unwrap();
        assert_eq!(
            token.groups,
            ["system:bootstrappers", "system:bootstrappers:a", "system:bootstrappers:b-c"]
        );
        assert!(token.authenticates && !token.signs);
        assert!(
            !token.is_expired("2025-12-31T23:59:59Z".parse().unwrap())
                && token.is_expired("2026-01-01T00:00:00Z".parse().unwrap())
        );
        for (secret, expected) in [
            (secret_with(&[("expiration", "soon")]), "expiration"),
            (secret_with(&[("auth-extra-groups", "system:masters")]), "auth-extra-groups"),
            (secret_with(&[("auth-extra-groups", "system:bootstrappers:")]), "auth-extra-groups"),
            (encode(&plain[..1]), "token-secret"),
        ] {
            let error = BootstrapToken::from_secret(&secret).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let mut other = secret_with(&[]);
        other["metadata"]["name"] = json!("bootstrap-token-fedcba");
        assert!(BootstrapToken::from_secret(&other).is_err());
        other = secret_with(&[]);
        other["type"] = json!("Opaque");
        assert!(BootstrapToken::from_secret(&other).is_err());
    }
}
