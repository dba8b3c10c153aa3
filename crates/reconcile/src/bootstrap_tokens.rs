//! Bootstrap tokens: expired ones go, and every other one that may sign signs the public description of the cluster (upstream's token
//! cleaner and bootstrap signer).
//!
//! In: the Secrets of tokens, the ConfigMap `kube-public/cluster-info`, the time. Out: what to delete, which entries the ConfigMap is to
//! have. Never: a Secret that is no token's touched; an entry of somebody else's.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use piecework_api::bootstrap_token::{BootstrapToken, KUBECONFIG, SIGNATURE_PREFIX};
use std::{collections::BTreeMap, sync::Arc};

use crate::ownership::ObjectRef;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub delete: Vec<ObjectRef>,
    /// Entries of the ConfigMap to set, or to remove (None); none when all is as it should be.
    pub entries: BTreeMap<String, Option<String>>,
    /// The next token ends then.
    pub again: Option<Timestamp>,
}

/// `secrets`: those whose names are tokens'.
pub fn reconcile(secrets: &[Arc<Secret>], info: Option<&ConfigMap>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut signatures: BTreeMap<String, String> = BTreeMap::new();
    let data = info.and_then(|info| info.data.as_ref());
    let kubeconfig = data.and_then(|data| data.get(KUBECONFIG));
    for secret in secrets.iter().filter(|secret| secret.metadata.deletion_timestamp.is_none()) {
        let Some(token) = piecework_codec::to_value(&**secret).ok().and_then(|secret| BootstrapToken::of_secret(&secret).ok()) else {
            continue;
        };
        if token.expired(now) {
            plan.delete.push(ObjectRef::of(&secret.metadata));
            continue;
        }
        plan.again = plan.again.into_iter().chain(token.expires).min();
        if let Some(kubeconfig) = kubeconfig.filter(|_| token.signs) {
            signatures.insert(format!("{SIGNATURE_PREFIX}{}", token.token.id), token.token.sign(kubeconfig));
        }
    }
    for (name, value) in data.into_iter().flatten().filter(|(name, _)| name.starts_with(SIGNATURE_PREFIX)) {
        match signatures.get(name) {
            None => drop(plan.entries.insert(name.clone(), None)),
            Some(wanted) if wanted == value => drop(signatures.remove(name)),
            Some(_) => {}
        }
    }
    plan.entries.extend(signatures.into_iter().map(|(name, value)| (name, Some(value))));
    plan
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use k8s_openapi::ByteString;
    use piecework_api::bootstrap_token::{self, Token};
    use serde_json::Value;

    use super::*;

    fn secret(id: &str, expires: Option<&str>) -> Arc<Secret> {
        let token = Token::parse(&format!("{id}.0123456789abcdef")).unwrap();
        let made = bootstrap_token::secret(&token, expires.map(|time| time.parse().unwrap()), &[], "");
        let mut secret: Secret = piecework_codec::from_value(&made).unwrap();
        let data = secret.string_data.take().unwrap();
        secret.data = Some(data.into_iter().map(|(name, value)| (name, ByteString(value.into_bytes()))).collect());
        Arc::new(secret)
    }

    #[test]
    fn tokens_sign_until_they_end() {
        let info = |entries: &[(&str, &str)]| ConfigMap {
            data: Some(entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()),
            ..ConfigMap::default()
        };
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let secrets =
            [secret("aaaaaa", None), secret("bbbbbb", Some("2026-01-02T00:00:00Z")), secret("cccccc", Some("2026-01-01T00:00:00Z"))];
        let before = info(&[(KUBECONFIG, "k"), ("jws-kubeconfig-cccccc", "x"), ("other", "y")]);
        let plan = reconcile(&secrets, Some(&before), now);
        assert_eq!(plan.delete.iter().map(|secret| secret.name.as_str()).collect::<Vec<_>>(), ["bootstrap-token-cccccc"]);
        assert_eq!(plan.again, Some("2026-01-02T00:00:00Z".parse().unwrap()));
        let names: Vec<(&str, bool)> = plan.entries.iter().map(|(name, value)| (name.as_str(), value.is_some())).collect();
        assert_eq!(names, [("jws-kubeconfig-aaaaaa", true), ("jws-kubeconfig-bbbbbb", true), ("jws-kubeconfig-cccccc", false)]);
        // What was written is left alone.
        let mut after = before.clone();
        for (name, value) in plan.entries {
            match value {
                Some(value) => drop(after.data.as_mut().unwrap().insert(name, value)),
                None => drop(after.data.as_mut().unwrap().remove(&name)),
            }
        }
        assert!(reconcile(&secrets[..2], Some(&after), now).entries.is_empty());
        assert!(reconcile(&secrets, None, now).entries.is_empty());
        let foreign = Secret { type_: Some("Opaque".into()), ..(*secrets[2]).clone() };
        assert_eq!(reconcile(&[Arc::new(foreign)], None, now), Plan::default());
        let _: Value = serde_json::to_value(&after).unwrap();
    }
}
