//! Prevents privilege escalation through roles and bindings.
//!
//! As upstream, a user may only grant permissions they already hold, unless they have the
//! `escalate` or `bind` verb. Updates that grant nothing are not checked.

use piecework_api::{kinds::Kind, meta, status::Status};
use piecework_json::Value;

use super::{
    Attributes, Authorizer, ResourceAttributes, Rule, check_access,
    coverage::{self, MissingPermissions},
    default_roles, find_role_rules, list_rules,
    rbac::GROUP,
};
use crate::{
    error::ApiResult,
    identity::{Identity, is_superuser},
    strategy::{EscalationCheck, KindStrategy},
};

/// Fails with 403 if the write grants permissions that `caller` lacks. `old` is `None` on create.
pub(crate) async fn check(
    authorizer: &Authorizer,
    caller: &Identity,
    kind: &Kind,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    let Some(check) = KindStrategy::for_kind(kind).escalation_check else { return Ok(()) };
    if is_superuser(caller) {
        return Ok(());
    }
    let has_changed = |field: &str| old.is_none_or(|old| old.get(field) != new.get(field));
    let namespace = meta::namespace(new);
    match check {
        EscalationCheck::Role | EscalationCheck::ClusterRole => {
            // Labels determine which roles aggregate a ClusterRole, and therefore which users get
            // its rules.
            let labels_changed = check == EscalationCheck::ClusterRole
                && old.is_some_and(|old| meta::labels(old) != meta::labels(new));
            if !(labels_changed || has_changed("rules") || has_changed("aggregationRule"))
                || is_allowed(
                    authorizer,
                    caller,
                    "escalate",
                    &kind.plural,
                    namespace,
                    meta::name(new),
                )
                .await?
            {
                return Ok(());
            }
            let mut requested = Rule::from_role(new);
            if labels_changed {
                // The next startup restores a default role's rules, under whatever labels it has by
                // then.
                let defaults = default_roles::build_cluster_roles()
                    .into_iter()
                    .filter(|role| meta::name(role) == meta::name(new));
                requested.extend(defaults.flat_map(|role| Rule::from_role(&role)));
            }
            // An aggregation rule can pull in any permission, so it requires full access. The rules
            // submitted with an aggregated role prove nothing, because they are overwritten.
            if [Some(new), old]
                .into_iter()
                .flatten()
                .any(|role| role["aggregationRule"].is_object())
            {
                requested.extend([Rule::all_resources(), Rule::all_paths()]);
            }
            require_permissions(authorizer, caller, kind, namespace, meta::name(new), &requested)
                .await
        }
        EscalationCheck::Binding => {
            if !(has_changed("subjects") || has_changed("roleRef")) {
                return Ok(());
            }
            let role_kind = new["roleRef"]["kind"].as_str().unwrap_or("");
            let name = new["roleRef"]["name"].as_str().unwrap_or("");
            let plural = if role_kind == "ClusterRole" { "clusterroles" } else { "roles" };
            if is_allowed(authorizer, caller, "bind", plural, namespace, name).await? {
                return Ok(());
            }
            let Some(requested) = find_role_rules(authorizer, role_kind, namespace, name).await?
            else {
                let message = format!("{plural}.{GROUP} {name:?} not found");
                return Err(Status::failure(404, "NotFound", message).into());
            };
            require_permissions(authorizer, caller, kind, namespace, meta::name(new), &requested)
                .await
        }
    }
}

async fn is_allowed(
    authorizer: &Authorizer,
    caller: &Identity,
    verb: &str,
    plural: &str,
    namespace: &str,
    name: &str,
) -> ApiResult<bool> {
    let attributes = ResourceAttributes {
        verb: verb.to_owned(),
        group: GROUP.to_owned(),
        resource: plural.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..ResourceAttributes::default()
    };
    Ok(check_access(authorizer, caller, &Attributes::Resource(attributes)).await?.is_some())
}

async fn require_permissions(
    authorizer: &Authorizer,
    caller: &Identity,
    kind: &Kind,
    namespace: &str,
    name: &str,
    requested: &[Rule],
) -> ApiResult<()> {
    let held = list_rules(authorizer, caller, namespace).await?;
    let missing = match coverage::find_missing(&held, requested) {
        MissingPermissions::Rules(rules) if rules.is_empty() => return Ok(()),
        MissingPermissions::Rules(rules) => {
            rules.iter().map(coverage::describe).collect::<Vec<_>>().join("\n")
        }
        MissingPermissions::TooMany => format!(
            "more than {} single permissions, too many to compare",
            coverage::MAX_SINGLE_PERMISSIONS
        ),
    };
    let message = format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n\
         {missing}",
        caller.user,
        coverage::quote_list(&caller.groups)
    );
    Err(Status::forbidden(kind, name, &message).into())
}
