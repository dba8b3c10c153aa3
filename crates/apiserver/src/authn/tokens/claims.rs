//! What a token says (RFC 7519, and the private claims of Kubernetes).
//!
//! In: claims, the present instant, the audiences that are meant. Out: whether the claims hold. Never: a look at the store, a clock.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    pub(super) aud: Vec<String>,
    /// Seconds since 1970, as all times here.
    pub(super) exp: i64,
    pub(super) iat: i64,
    pub(super) iss: String,
    /// Names this one token in audit logs.
    pub(super) jti: String,
    #[serde(rename = "kubernetes.io")]
    pub(super) kubernetes: Kubernetes,
    pub(super) nbf: i64,
    pub(super) sub: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kubernetes {
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<Object>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<Object>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<Object>,
    pub(crate) serviceaccount: Object,
}

/// One object, this very one and no other of its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    pub(crate) name: String,
    /// "" for the Node of a Pod that has no object.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
}

/// By how many seconds the clocks of those who issue tokens and those who read them may differ (upstream's value).
const LEEWAY: i64 = 60;

impl Claims {
    /// Those of `audiences` that the token is for; why not, when it is for none of them or not valid now.
    pub(super) fn accepted(&self, now: Timestamp, audiences: &[String]) -> Result<Vec<String>, String> {
        let wanted: std::collections::BTreeSet<&String> = audiences.iter().collect();
        let meant: Vec<String> = self.aud.iter().filter(|audience| wanted.contains(audience)).cloned().collect();
        if meant.is_empty() {
            let (own, asked) = (quoted(&self.aud), quoted(audiences));
            return Err(format!("token audiences {own} is invalid for the target audiences {asked}"));
        }
        let now = now.as_second();
        let rules = [
            (now + LEEWAY >= self.nbf, "service account token is not valid yet"),
            (now - LEEWAY <= self.exp, "service account token has expired"),
            (now + LEEWAY >= self.iat, "service account token is issued in the future"),
        ];
        match rules.into_iter().find(|(kept, _)| !kept) {
            Some((_, why)) => Err(why.to_owned()),
            None => Ok(meant),
        }
    }
}

/// `["a" "b"]`
fn quoted(texts: &[String]) -> String {
    format!("[{}]", texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::authn::tokens::ISSUER;

    #[test]
    fn table_of_judgements() {
        let object = || Object { name: "a".into(), uid: "u".into() };
        let claims = Claims {
            aud: vec!["x".into(), "y".into()],
            exp: 200,
            iat: 100,
            iss: ISSUER.into(),
            jti: "j".into(),
            kubernetes: Kubernetes { namespace: "n".into(), node: None, pod: None, secret: None, serviceaccount: object() },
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
            (|claims| claims.iat = 300, 150, &["x"], "service account token is issued in the future"),
            (|_| {}, 150, &["z"], r#"token audiences ["x" "y"] is invalid for the target audiences ["z"]"#),
            (|_| {}, 150, &[], r#"token audiences ["x" "y"] is invalid for the target audiences []"#),
        ];
        for (change, now, audiences, why) in cases {
            let mut changed = claims.clone();
            change(&mut changed);
            let audiences: Vec<String> = audiences.iter().map(|a| (*a).to_owned()).collect();
            let got = changed.accepted(Timestamp::from_second(*now).unwrap(), &audiences);
            assert_eq!(got.err().unwrap_or_default(), *why, "{now} {audiences:?}");
        }
    }
}
