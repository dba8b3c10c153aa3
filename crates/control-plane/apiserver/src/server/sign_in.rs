//! Gives a team member a namespace and a token (spec/team.md).
//!
//! A namespace is used only if its annotation has both the name and the UID of the account.

use std::sync::Arc;

use jiff::Timestamp;
use piecework_api::{kinds, meta, names, status::Status};
use piecework_batch_api::team::{ACCOUNT_ANNOTATION, AccountId, policy};
use piecework_json::{Value, json};
use serde::{Deserialize, Serialize};

use super::ApiServer;
use crate::{
    authn::{
        member_tokens,
        team::{ACCOUNT_GROUP_PREFIX, read_owner},
    },
    authz::{default_roles::OWNER_ROLE, rbac},
    error::{ApiError, ApiResult},
    identity::Identity,
    registry::{Registry, bootstrap, create},
    storage::{cache::DecodedObject, lookup},
};

/// What a member needs to use the API.
#[derive(Serialize, Deserialize)]
pub struct MemberCredentials {
    /// The account's name.
    pub user: String,
    pub namespace: String,
    /// A bearer token.
    pub token: String,
    pub expires_at: Timestamp,
    /// Set if the namespace could not be given its NetworkPolicy.
    pub warning: Option<String>,
}

/// The reason that a caller got no credentials.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum SignInError {
    /// The caller is not a member.
    #[error(
        "this host's team server accepts only the Unix group {group}, and your account is not in \
         it or has expired; ask an administrator"
    )]
    Outsider { group: String },
    /// The caller may be a member.
    #[error("this host's team server is unavailable: {0}")]
    Unavailable(String),
}

impl ApiServer {
    /// Creates what is missing of a member's namespace, and issues a token. The caller must have
    /// obtained `uid` from the kernel.
    ///
    /// # Errors
    ///
    /// Fails if the account is not a member, if the name service or the store fails, or if no
    /// namespace is free.
    pub async fn sign_in(&self, uid: u32) -> Result<MemberCredentials, SignInError> {
        let Some(team) = self.pipeline.authenticator.team.get() else {
            return Err(SignInError::Unavailable("it has no team".into()));
        };
        let to_error = |error: ApiError| SignInError::Unavailable(error.to_string());
        match team.find_member(uid).await.map_err(to_error)? {
            Some(account) => self.issue_credentials(account).await.map_err(to_error),
            None => Err(SignInError::Outsider { group: team.group.clone() }),
        }
    }

    async fn issue_credentials(&self, account: AccountId) -> ApiResult<MemberCredentials> {
        let registry = &self.registry;
        let namespace = ensure_namespace(registry, &account).await?;
        bootstrap::add_default_objects(registry, &namespace).await?;
        let warning = match get_or_create(registry, build_network_policy(&namespace)).await {
            Err(ApiError::Status(status)) if status.code < 500 => Some(format!(
                "other members' containers can connect to those in the namespace {namespace}: {}",
                Status::strip_forbidden_prefix(&status.message)
            )),
            result => result.map(|_| None)?,
        };
        let binding = get_or_create(registry, build_binding(&namespace, &account)).await?;
        if meta::is_deleting(&binding.object) {
            let message = format!(
                "the RoleBinding {namespace}/{OWNER_ROLE} is being deleted; an administrator must \
                 remove its finalizers"
            );
            return Err(Status::unavailable(message).into());
        }
        let (token, expires_at) =
            member_tokens::issue(&self.pipeline.authenticator, &account, &binding.object)?;
        Ok(MemberCredentials { user: account.name, namespace, token, expires_at, warning })
    }
}

async fn ensure_namespace(registry: &Registry, account: &AccountId) -> ApiResult<String> {
    let is_owned = |namespace: &Value| read_owner(namespace).as_ref() == Some(account);
    let candidates = list_namespace_names(account);
    let namespaces = lookup::list_objects(&registry.storage, "v1", "Namespace", None).await?;
    let existing = (namespaces.iter().filter(|stored| is_owned(&stored.object)))
        .map(|stored| (meta::is_deleting(&stored.object), meta::name(&stored.object).to_owned()))
        .min_by_key(|(is_deleting, name)| (*is_deleting, !candidates.contains(name)));
    if let Some((is_deleting, name)) = existing {
        if is_deleting {
            let message = format!("your namespace {name} is being deleted; try again later");
            return Err(Status::unavailable(message).into());
        }
        return Ok(name);
    }
    for name in &candidates {
        let namespace = json!({
            "apiVersion": "v1",
            "kind": "Namespace",
            "metadata": {"name": name, "annotations": {(ACCOUNT_ANNOTATION): account.to_string()}},
        });
        if is_owned(&get_or_create(registry, namespace).await?.object) {
            tracing::info!(%account, namespace = %name, "created the namespace of a new member");
            return Ok(name.clone());
        }
    }
    Err(Status::unavailable(format!(
        "no namespace name is free (tried {}); an administrator must create a namespace with the \
         annotation {ACCOUNT_ANNOTATION}={account}",
        candidates.join(", ")
    ))
    .into())
}

/// Returns the possible names of an account's namespace, best first.
fn list_namespace_names(AccountId { name, uid }: &AccountId) -> Vec<String> {
    let suffix = format!("-{uid}");
    let stem: String = (name.chars().take(names::MAX_LABEL_BYTES - suffix.len()))
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' })
        .collect();
    [name.clone(), format!("{}{suffix}", stem.trim_matches('-')), format!("member{suffix}")]
        .into_iter()
        .filter(|name| names::validate_dns_label(name).is_empty() && !name.starts_with("kube-"))
        .filter(|name| name != policy::NAMESPACE)
        .collect()
}

fn build_binding(namespace: &str, account: &AccountId) -> Value {
    let group = format!("{ACCOUNT_GROUP_PREFIX}{account}");
    json!({
        "apiVersion": format!("{}/v1", rbac::GROUP),
        "kind": "RoleBinding",
        "metadata": {"name": OWNER_ROLE, "namespace": namespace},
        "subjects": [{"apiGroup": rbac::GROUP, "kind": "Group", "name": group}],
        "roleRef": {"apiGroup": rbac::GROUP, "kind": "ClusterRole", "name": OWNER_ROLE},
    })
}

fn build_network_policy(namespace: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "same-namespace", "namespace": namespace},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]},
    })
}

/// Returns the stored object of the same name, which a concurrent sign-in may have created.
async fn get_or_create(registry: &Registry, object: Value) -> ApiResult<Arc<DecodedObject>> {
    let read = |field: &str| object[field].as_str().unwrap_or_default();
    let kind = kinds::by_kind(read("apiVersion"), read("kind")).ok_or(ApiError::PageNotFound)?;
    let namespace = object["metadata"]["namespace"].as_str();
    let name = meta::name(&object);
    if let Some(stored) = lookup::find(&registry.storage, kind, namespace, name).await? {
        return Ok(stored);
    }
    let caller = Identity::server();
    // Boxed because the future is large.
    match Box::pin(create::insert(registry, &caller, kind, namespace, object.clone(), false)).await
    {
        Ok((stored, _)) => Ok(stored),
        Err(error) => lookup::find(&registry.storage, kind, namespace, name).await?.ok_or(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accounts_never_share_or_adopt_a_namespace() {
        let server = crate::tests::server().await;
        for (name, uid, expected) in [
            ("alice", 1001, "alice"),
            ("alice", 1001, "alice"),
            ("alice", 1002, "alice-1002"),
            ("Alice", 1002, "member-1002"),
            ("Ann.Lee@corp", 1003, "ann-lee-corp-1003"),
            ("default", 1004, "default-1004"),
            ("kube-system", 1005, "member-1005"),
            ("_", 1006, "member-1006"),
            ("piecework-policy", 1007, "piecework-policy-1007"),
        ] {
            let account = AccountId { name: name.into(), uid };
            assert_eq!(ensure_namespace(&server.api.registry, &account).await.unwrap(), expected);
        }
    }
}
