//! Deletes expired bootstrap tokens and signs `kube-public/cluster-info` with the valid ones
//! (upstream's token cleaner and bootstrap signer). Other Secrets and ConfigMap entries are left
//! alone.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use piecework_api::bootstrap_token::{BootstrapToken, KUBECONFIG, SIGNATURE_PREFIX};

use crate::ownership::ObjectRef;

/// The changes to make to token Secrets and `cluster-info`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// Secrets of expired tokens.
    pub delete: Vec<ObjectRef>,
    /// ConfigMap entries to set, or to remove if `None`. Empty when up to date.
    pub entries: BTreeMap<String, Option<String>>,
    /// When the next token expires.
    pub requeue_at: Option<Timestamp>,
}

/// Plans deletions and signatures. `secrets` are the Secrets with bootstrap token names, and `info`
/// is `cluster-info`.
pub fn reconcile(secrets: &[Arc<Secret>], info: Option<&ConfigMap>, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut signatures: BTreeMap<String, String> = BTreeMap::new();
    let data = info.and_then(|info| info.data.as_ref());
    let kubeconfig = data.and_then(|data| data.get(KUBECONFIG));
    for secret in secrets.iter().filter(|secret| secret.metadata.deletion_timestamp.is_none()) {
        let Some(token) = piecework_codec::to_value(&**secret)
            .ok()
            .and_then(|secret| BootstrapToken::from_secret(&secret).ok())
        else {
            continue;
        };
        if token.is_expired(now) {
            plan.delete.push(ObjectRef::from_meta(&secret.metadata));
            continue;
        }
        plan.requeue_at = plan.requeue_at.into_iter().chain(token.expires).min();
        if let Some(kubeconfig) = kubeconfig.filter(|_| token.signs) {
            signatures.insert(
                format!("{SIGNATURE_PREFIX}{}", token.token.id),
                token.token.sign(kubeconfig),
            );
        }
    }
    for (name, value) in
        data.into_iter().flatten().filter(|(name, _)| name.starts_with(SIGNATURE_PREFIX))
    {
        match signatures.get(name) {
            None => drop(plan.entries.insert(name.clone(), None)),
            Some(desired) if desired == value => drop(signatures.remove(name)),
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
        let manifest = bootstrap_token::build_secret(
            &token,
            expires.map(|time| time.parse().unwrap()),
            &[],
            "",
        );
        let mut secret: Secret = piecework_codec::from_value(&manifest).unwrap();
        let data = secret.string_data.take().unwrap();
        secret.data = Some(
            data.into_iter().map(|(name, value)| (name, ByteString(value.into_bytes()))).collect(),
        );
        Arc::new(secret)
    }

    #[test]
    fn signs_with_valid_tokens_and_deletes_expired() {
        let info = |entries: &[(&str, &str)]| ConfigMap {
            data: Some(
                entries
                    .iter()
                    .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                    .collect(),
            ),
            ..ConfigMap::default()
        };
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let secrets = [
            secret("aaaaaa", None),
            secret("bbbbbb", Some("2026-01-02T00:00:00Z")),
            secret("cccccc", Some("2026-01-01T00:00:00Z")),
        ];
        let before = info(&[(KUBECONFIG, "k"), ("jws-kubeconfig-cccccc", "x"), ("other", "y")]);
        let plan = reconcile(&secrets, Some(&before), now);
        assert_eq!(
            plan.delete.iter().map(|secret| secret.name.as_str()).collect::<Vec<_>>(),
            ["bootstrap-token-cccccc"]
        );
        assert_eq!(plan.requeue_at, Some("2026-01-02T00:00:00Z".parse().unwrap()));
        let names: Vec<(&str, bool)> =
            plan.entries.iter().map(|(name, value)| (name.as_str(), value.is_some())).collect();
        assert_eq!(
            names,
            [
                ("jws-kubeconfig-aaaaaa", true),
                ("jws-kubeconfig-bbbbbb", true),
                ("jws-kubeconfig-cccccc", false)
            ]
        );
        // Reconciling again changes nothing.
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
