//! Nobody hands out what they do not have: admission of roles and bindings (upstream's escalation check).
//!
//! In: a role or binding as it would be stored, and who writes it. Out: nothing, or 403. Never: a look at other kinds; a check of a change
//! that hands out nothing.

use piecework_api::{kinds::Kind, meta, status::Status};
use piecework_json::Value;

use super::{
    Attributes, Authorizer, ResourceAttributes, Rule, allowed,
    coverage::{self, Missing},
    default_roles,
    rbac::GROUP,
    rules_of, rules_of_role,
};
use crate::{
    error::Outcome,
    identity::{Identity, all_powerful},
    strategy::{EscalationCheck, KindStrategy},
};

/// `old` is None for a new object.
pub(crate) async fn check(authorizer: &Authorizer, by: &Identity, kind: &Kind, old: Option<&Value>, new: &Value) -> Outcome<()> {
    let Some(check) = KindStrategy::for_kind(kind).escalation_check else { return Ok(()) };
    if all_powerful(by) {
        return Ok(());
    }
    let changed = |field: &str| old.is_none_or(|old| old.get(field) != new.get(field));
    let namespace = meta::namespace(new);
    match check {
        EscalationCheck::Role | EscalationCheck::ClusterRole => {
            // Labels decide which sums a ClusterRole is a part of, and so who gets its rules.
            let labelled = check == EscalationCheck::ClusterRole && old.is_some_and(|old| meta::labels(old) != meta::labels(new));
            if !(labelled || changed("rules") || changed("aggregationRule"))
                || may(authorizer, by, "escalate", kind.plural, namespace, meta::name(new)).await?
            {
                return Ok(());
            }
            let mut wanted = Rule::all_of(new);
            if labelled {
                // The next start gives a role of the server's own its rules back, under the labels that it has then.
                let own = default_roles::cluster_roles().into_iter().filter(|role| meta::name(role) == meta::name(new));
                wanted.extend(own.flat_map(|role| Rule::all_of(&role)));
            }
            // Whoever decides which roles are summed up decides about every rule there may ever be.
            // The rules that are written into a sum say nothing: it gets its own back.
            if [Some(new), old].into_iter().flatten().any(|role| role["aggregationRule"].is_object()) {
                wanted.extend([Rule::everything(), Rule::every_path()]);
            }
            refuse_missing(authorizer, by, kind, namespace, meta::name(new), &wanted).await
        }
        EscalationCheck::Binding => {
            if !(changed("subjects") || changed("roleRef")) {
                return Ok(());
            }
            let (role_kind, name) = (new["roleRef"]["kind"].as_str().unwrap_or(""), new["roleRef"]["name"].as_str().unwrap_or(""));
            let plural = if role_kind == "ClusterRole" { "clusterroles" } else { "roles" };
            if may(authorizer, by, "bind", plural, namespace, name).await? {
                return Ok(());
            }
            let Some(wanted) = rules_of_role(authorizer, role_kind, namespace, name).await? else {
                let why = format!("{plural}.{GROUP} {name:?} not found");
                return Err(Status::failure(404, "NotFound", why).into());
            };
            refuse_missing(authorizer, by, kind, namespace, meta::name(new), &wanted).await
        }
    }
}

async fn may(authorizer: &Authorizer, by: &Identity, verb: &str, plural: &str, namespace: &str, name: &str) -> Outcome<bool> {
    let asked = ResourceAttributes {
        verb: verb.to_owned(),
        group: GROUP.to_owned(),
        resource: plural.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..ResourceAttributes::default()
    };
    Ok(allowed(authorizer, by, &Attributes::Resource(asked)).await?.is_some())
}

async fn refuse_missing(authorizer: &Authorizer, by: &Identity, kind: &Kind, namespace: &str, name: &str, wanted: &[Rule]) -> Outcome<()> {
    let held = rules_of(authorizer, by, namespace).await?;
    let lacking = match coverage::missing(&held, wanted) {
        Missing::Rules(rules) if rules.is_empty() => return Ok(()),
        Missing::Rules(rules) => rules.iter().map(coverage::describe).collect::<Vec<_>>().join("\n"),
        Missing::TooMany => format!("more than {} single permissions, too many to compare", coverage::MAX_SINGLE_PERMISSIONS),
    };
    let why = format!(
        "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{lacking}",
        by.user,
        coverage::quoted(&by.groups)
    );
    Err(Status::forbidden(kind, name, &why).into())
}
