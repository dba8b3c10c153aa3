//! Bootstrap tokens (upstream's Secrets of type `bootstrap.kubernetes.io/token` in `kube-system`): what machines show before they have
//! certificates.
//!
//! In: tokens as text, Secrets, the time. Out: who a token is, and signatures under what a token's holder may trust (JWS, RFC 7515, HS256,
//! detached). Never: a token whose Secret is not exactly of that type and name; a comparison of secrets that takes longer the more of it is
//! right.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use jiff::Timestamp;
use piecework_json::{Value, json};
use ring::hmac;

use crate::{meta, time};

/// Where the Secrets are.
pub const NAMESPACE: &str = "kube-system";
/// Their type.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Their names are this and the token's id.
pub const SECRET_PREFIX: &str = "bootstrap-token-";
/// User names of tokens are this and the token's id.
pub const USER_PREFIX: &str = "system:bootstrap:";
/// Group of all tokens; further ones of a token begin with it and a colon.
pub const GROUP: &str = "system:bootstrappers";
/// Where the public description of the cluster is, under which tokens sign.
pub const CLUSTER_INFO_NAMESPACE: &str = "kube-public";
/// Its name.
pub const CLUSTER_INFO: &str = "cluster-info";
/// The entry that is signed: a kubeconfig without a user.
pub const KUBECONFIG: &str = "kubeconfig";
/// Entries with signatures are called this and the token's id.
pub const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

/// Characters of a token's public part.
pub const ID_LENGTH: usize = 6;
/// Characters of its secret part.
pub const SECRET_LENGTH: usize = 16;

/// Both parts of a token.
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
    /// `abcdef.0123456789abcdef`
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        let fits = |part: &str, length| part.len() == length && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
        (fits(id, ID_LENGTH) && fits(secret, SECRET_LENGTH)).then(|| Token { id: id.into(), secret: secret.into() })
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.secret.as_bytes())
    }

    fn signed_text(&self, content: &str) -> (String, String) {
        let header = URL_SAFE_NO_PAD.encode(json!({"alg": "HS256", "kid": self.id}).to_string());
        (header.clone(), format!("{header}.{}", URL_SAFE_NO_PAD.encode(content)))
    }

    /// A signature under `content`, without it.
    pub fn sign(&self, content: &str) -> String {
        let (header, text) = self.signed_text(content);
        format!("{header}..{}", URL_SAFE_NO_PAD.encode(hmac::sign(&self.key(), text.as_bytes())))
    }

    /// Whether a holder of this token signed `content`.
    pub fn verifies(&self, content: &str, signature: &str) -> bool {
        let parts: Vec<&str> = signature.split('.').collect();
        let [header, "", tag] = parts.as_slice() else { return false };
        let decoded = URL_SAFE_NO_PAD.decode(header).ok().and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
        let (Some(decoded), Ok(tag)) = (decoded, URL_SAFE_NO_PAD.decode(tag)) else { return false };
        let text = format!("{header}.{}", URL_SAFE_NO_PAD.encode(content));
        decoded["alg"] == "HS256" && decoded["kid"] == self.id.as_str() && hmac::verify(&self.key(), text.as_bytes(), &tag).is_ok()
    }

    /// Whether `other` is the same, in a time that does not depend on how much of it is.
    pub fn is(&self, other: &Token) -> bool {
        let tag = hmac::sign(&self.key(), self.id.as_bytes());
        hmac::verify(&other.key(), other.id.as_bytes(), tag.as_ref()).is_ok()
    }
}

/// What a Secret says of its token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    pub token: Token,
    /// Groups of who shows it.
    pub groups: Vec<String>,
    pub authenticates: bool,
    pub signs: bool,
    pub expires: Option<Timestamp>,
}

/// The reason a Secret is not a valid bootstrap token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The Secret has another type or namespace.
    #[error("the Secret is not of type {SECRET_TYPE} in {NAMESPACE}")]
    NotABootstrapSecret,
    /// `token-id` or `token-secret` is missing or malformed.
    #[error("token-id or token-secret is not what a token has")]
    MalformedToken,
    /// The name does not match `token-id`.
    #[error("the Secret's name is not that of the token")]
    NameMismatch,
    /// `expiration` is not a timestamp.
    #[error("expiration {value:?}: {reason}")]
    InvalidExpiration { value: String, reason: String },
    /// An extra group is not a valid bootstrapper group.
    #[error("auth-extra-groups: {0:?} does not begin with {GROUP}: or has other characters than a-z, 0-9, : and -")]
    InvalidGroup(String),
}

impl BootstrapToken {
    /// `secret` as JSON of the API.
    ///
    /// # Errors
    /// Why it is no token; for logs, not for who shows it.
    pub fn of_secret(secret: &Value) -> Result<Self, SecretError> {
        if secret["type"] != SECRET_TYPE || meta::namespace(secret) != NAMESPACE {
            return Err(SecretError::NotABootstrapSecret);
        }
        let text = |name: &str| {
            let bytes = secret["data"][name].as_str().and_then(|text| STANDARD.decode(text).ok());
            bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default()
        };
        let token = Token::parse(&format!("{}.{}", text("token-id"), text("token-secret"))).ok_or(SecretError::MalformedToken)?;
        if meta::name(secret) != format!("{SECRET_PREFIX}{}", token.id) {
            return Err(SecretError::NameMismatch);
        }
        let expires = match text("expiration") {
            time if time.is_empty() => None,
            time => {
                Some(time.parse::<Timestamp>().map_err(|error| SecretError::InvalidExpiration { value: time, reason: error.to_string() })?)
            }
        };
        let mut groups = vec![GROUP.to_owned()];
        for group in text("auth-extra-groups").split(',').map(str::trim).filter(|group| !group.is_empty()) {
            if !valid_group(group) {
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

    pub fn expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }
}

/// `system:bootstrappers:` and up to 256 of a-z, 0-9, `:` and `-`, the last a letter or digit.
pub fn valid_group(group: &str) -> bool {
    const LONGEST: usize = 256;
    let Some(rest) = group.strip_prefix(GROUP).and_then(|rest| rest.strip_prefix(':')) else { return false };
    let word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    rest.len() <= LONGEST && rest.bytes().all(|byte| word(byte) || byte == b':' || byte == b'-') && rest.bytes().last().is_some_and(word)
}

/// The Secret of a new token, for whoever makes one.
pub fn secret(token: &Token, expires: Option<Timestamp>, extra_groups: &[String], description: &str) -> Value {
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
    fn texts_of_tokens() {
        assert!(Token::parse("abcdef.0123456789abcdef").is_some());
        for text in
            ["", "abcdef", "abcde.0123456789abcdef", "abcdef.0123456789abcde", "Abcdef.0123456789abcdef", "abcdef.0123456789abcdef.x"]
        {
            assert!(Token::parse(text).is_none(), "{text}");
        }
        let token = Token::parse("abcdef.0123456789abcdef").unwrap();
        assert_eq!(format!("{token:?}"), "abcdef.<secret>");
        assert!(token.is(&token.clone()) && !token.is(&Token::parse("abcdef.0123456789abcdee").unwrap()));
    }

    #[test]
    fn signatures() {
        let token = Token::parse("abcdef.0123456789abcdef").unwrap();
        let signature = token.sign("content");
        assert!(signature.starts_with("eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9.."), "{signature}");
        assert!(token.verifies("content", &signature));
        assert!(!token.verifies("other", &signature));
        assert!(!Token::parse("abcdef.0123456789abcdee").unwrap().verifies("content", &signature));
        assert!(!Token::parse("bbcdef.0123456789abcdef").unwrap().verifies("content", &signature));
        for text in ["", "a..b", "..", &signature.replace("..", ".x."), &signature[..signature.len() - 2]] {
            assert!(!token.verifies("content", text), "{text}");
        }
    }

    #[test]
    fn secrets() {
        let encode = |pairs: &[(&str, &str)]| {
            let data: piecework_json::Map = pairs.iter().map(|(name, value)| ((*name).to_owned(), json!(STANDARD.encode(value)))).collect();
            json!({"type": SECRET_TYPE, "metadata": {"name": "bootstrap-token-abcdef", "namespace": "kube-system"}, "data": data})
        };
        let plain = [("token-id", "abcdef"), ("token-secret", "0123456789abcdef")];
        let with = |more: &[(&'static str, &'static str)]| encode(&[&plain[..], more].concat());
        let found = BootstrapToken::of_secret(&with(&[
            ("usage-bootstrap-authentication", "true"),
            ("expiration", "2026-01-01T00:00:00Z"),
            ("auth-extra-groups", "system:bootstrappers:a,system:bootstrappers:b-c"),
        ]))
        .unwrap();
        assert_eq!(found.groups, ["system:bootstrappers", "system:bootstrappers:a", "system:bootstrappers:b-c"]);
        assert!(found.authenticates && !found.signs);
        assert!(!found.expired("2025-12-31T23:59:59Z".parse().unwrap()) && found.expired("2026-01-01T00:00:00Z".parse().unwrap()));
        for (secret, why) in [
            (with(&[("expiration", "soon")]), "expiration"),
            (with(&[("auth-extra-groups", "system:masters")]), "auth-extra-groups"),
            (with(&[("auth-extra-groups", "system:bootstrappers:")]), "auth-extra-groups"),
            (encode(&plain[..1]), "token-secret"),
        ] {
            let refused = BootstrapToken::of_secret(&secret).unwrap_err().to_string();
            assert!(refused.contains(why), "{refused}");
        }
        let mut other = with(&[]);
        other["metadata"]["name"] = json!("bootstrap-token-fedcba");
        assert!(BootstrapToken::of_secret(&other).is_err());
        other = with(&[]);
        other["type"] = json!("Opaque");
        assert!(BootstrapToken::of_secret(&other).is_err());
    }
}
