//! Token claims: those of RFC 7519 plus the Kubernetes private claims.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    pub(super) aud: Vec<String>,
    /// Unix timestamp in seconds, like `iat` and `nbf`.
    pub(super) exp: i64,
    pub(super) iat: i64,
    pub(super) iss: String,
    /// Identifies this token in audit logs.
    pub(super) jti: String,
    #[serde(rename = "kubernetes.io")]
    pub(super) kubernetes: PrivateClaims,
    pub(super) nbf: i64,
    pub(super) sub: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrivateClaims {
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<ObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<ObjectRef>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<ObjectRef>,
    pub(crate) serviceaccount: ObjectRef,
}

/// A reference to an object by name and UID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectRef {
    pub(crate) name: String,
    /// Empty if the Pod's Node object does not exist.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
}

/// Tolerated clock skew between issuer and verifier in seconds, as upstream.
const LEEWAY: i64 = 60;

impl Claims {
    /// Checks audience and lifetime. Returns the matching `audiences`, or the reason for rejecting
    /// the token.
    pub(super) fn validate(
        &self,
        now: Timestamp,
        audiences: &[String],
    ) -> Result<Vec<String>, String> {
        let targets: std::collections::BTreeSet<&String> = audiences.iter().collect();
        let matching: Vec<String> =
            self.aud.iter().filter(|audience| targets.contains(audience)).cloned().collect();
        if matching.is_empty() {
            let actual = quote_list(&self.aud);
            let expected = quote_list(audiences);
            return Err(format!(
                "token audiences {actual} is invalid for the target audiences {expected}"
            ));
        }
        let now = now.as_second();
        let rules = [
            (now + LEEWAY >= self.nbf, "service account token is not valid yet"),
            (now - LEEWAY <= self.exp, "service account token has expired"),
            (now + LEEWAY >= self.iat, "service account token is issued in the future"),
        ];
        match rules.into_iter().find(|(is_valid, _)| !is_valid) {
            Some((_, message)) => Err(message.to_owned()),
            None => Ok(matching),
        }
    }
}

/// Formats a list like Go's `%q`: `["a" "b"]`.
fn quote_list(values: &[String]) -> String {
    format!("[{}]", values.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::authn::tokens::ISSUER;

    #[test]
    fn validates_audience_and_lifetime() {
        let object = || ObjectRef { name: "a".into(), uid: "u".into() };
        let claims = Claims {
            aud: vec!["x".into(), "y".into()],
            exp: 200,
            iat: 100,
            iss: ISSUER.into(),
            jti: "j".into(),
            kubernetes: PrivateClaims {
                namespace: "n".into(),
                node: None,
                pod: None,
                secret: None,
                serviceaccount: object(),
            },
            nbf: 100,
            sub: "system:serviceaccount:n:a".into(),
        };
        type Change = fn(&mut Claims);
        let cases: &[(Change, i64, &[&str], &str)] = &[
            (|_| {}, 100, &["x"], ""),
            (|_| {}, 199, &["y", "z"], ""),
            (|_| {}, 260, &["x"], ""),
            (|_| {}, 261, &["x"], "service account token has expired"),
            (|_| {}, 40, &["x"], ""),
            (|_| {}, 39, &["x"], "service account token is not valid yet"),
            (
                |claims| claims.iat = 300,
                150,
                &["x"],
                "service account token is issued in the future",
            ),
            (
                |_| {},
                150,
                &["z"],
                r#"token audiences ["x" "y"] is invalid for the target audiences ["z"]"#,
            ),
            (
                |_| {},
                150,
                &[],
                r#"token audiences ["x" "y"] is invalid for the target audiences []"#,
            ),
        ];
        for (change, now, audiences, message) in cases {
            let mut changed = claims.clone();
            change(&mut changed);
            let audiences: Vec<String> = audiences.iter().map(|a| (*a).to_owned()).collect();
            let result = changed.validate(Timestamp::from_second(*now).unwrap(), &audiences);
            assert_eq!(result.err().unwrap_or_default(), *message, "{now} {audiences:?}");
        }
    }
}
