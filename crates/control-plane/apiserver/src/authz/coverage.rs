//! Computes which requested permissions are not covered by the rules a user holds.
//!
//! Used by the escalation check. The work is bounded by `MAX_SINGLE_PERMISSIONS`; larger requests
//! count as not covered.

use std::collections::BTreeMap;

use piecework_api::status::MAX_ECHOED_BYTES;

use super::{
    Rule,
    rule::{covers_path, covers_resource, matches_any},
};

/// Maximum number of single permissions (verb, group, resource and name, or verb and path) that a
/// role is expanded into.
pub const MAX_SINGLE_PERMISSIONS: usize = 20_000;

/// The result of a coverage check.
pub(super) enum MissingPermissions {
    /// The uncovered permissions. Empty if all are covered.
    Rules(Vec<Rule>),
    /// The request exceeds `MAX_SINGLE_PERMISSIONS` and was not compared.
    TooMany,
}

/// Returns the permissions in `requested` that no rule in `held` covers. Permissions that differ
/// only by verb are merged.
pub(super) fn find_missing(held: &[Rule], requested: &[Rule]) -> MissingPermissions {
    if requested.iter().map(count_permissions).fold(0, usize::saturating_add)
        > MAX_SINGLE_PERMISSIONS
    {
        return MissingPermissions::TooMany;
    }
    let mut uncovered: BTreeMap<Rule, Vec<String>> = BTreeMap::new();
    for permission in requested.iter().flat_map(expand_permissions) {
        if !held.iter().any(|rule| covers(rule, &permission)) {
            let key = Rule { verbs: Vec::new(), ..permission.clone() };
            let verbs = uncovered.entry(key).or_default();
            if !verbs.contains(&permission.verbs[0]) {
                verbs.extend(permission.verbs);
            }
        }
    }
    MissingPermissions::Rules(
        uncovered.into_iter().map(|(rule, verbs)| Rule { verbs, ..rule }).collect(),
    )
}

/// Counts the single permissions in `rule`. Each one copies the rule's strings, so long strings
/// count several times.
fn count_permissions(rule: &Rule) -> usize {
    let product = |factors: &[usize]| factors.iter().copied().fold(1, usize::saturating_mul);
    let values = [
        &rule.verbs,
        &rule.api_groups,
        &rule.resources,
        &rule.resource_names,
        &rule.non_resource_urls,
    ];
    let longest = values.into_iter().flatten().map(String::len).max().unwrap_or(0);
    let targets =
        product(&[rule.api_groups.len(), rule.resources.len(), rule.resource_names.len().max(1)]);
    product(&[
        rule.verbs.len(),
        targets.saturating_add(rule.non_resource_urls.len()),
        1 + longest / MAX_ECHOED_BYTES,
    ])
}

fn expand_permissions(rule: &Rule) -> Vec<Rule> {
    let mut parts = Vec::new();
    let singleton = |value: &String| vec![value.clone()];
    for verb in &rule.verbs {
        for group in &rule.api_groups {
            for resource in &rule.resources {
                let permission = Rule {
                    verbs: singleton(verb),
                    api_groups: singleton(group),
                    resources: singleton(resource),
                    ..Rule::default()
                };
                if rule.resource_names.is_empty() {
                    parts.push(permission);
                } else {
                    parts.extend(rule.resource_names.iter().map(|name| Rule {
                        resource_names: singleton(name),
                        ..permission.clone()
                    }));
                }
            }
        }
        parts.extend(rule.non_resource_urls.iter().map(|url| Rule {
            verbs: singleton(verb),
            non_resource_urls: singleton(url),
            ..Rule::default()
        }));
    }
    parts
}

/// Returns whether `held` covers a single permission.
fn covers(held: &Rule, permission: &Rule) -> bool {
    let covers_all = |granted: &[String], requested: &[String]| {
        requested.iter().all(|value| matches_any(granted, value))
    };
    if !covers_all(&held.verbs, &permission.verbs) {
        return false;
    }
    if let [url] = permission.non_resource_urls.as_slice() {
        return held.non_resource_urls.iter().any(|granted| covers_path(granted, url));
    }
    let resources = permission.resources.iter().all(|requested| {
        let (resource, subresource) = requested.split_once('/').unwrap_or((requested, ""));
        held.resources
            .iter()
            .any(|granted| granted == requested || covers_resource(granted, resource, subresource))
    });
    let names = held.resource_names.is_empty()
        || (!permission.resource_names.is_empty()
            && permission.resource_names.iter().all(|name| held.resource_names.contains(name)));
    covers_all(&held.api_groups, &permission.api_groups) && resources && names
}

/// Formats a rule as upstream messages do: `{APIGroups:["batch"], Resources:["jobs"], Verbs:["get"
/// "list"]}`.
pub(super) fn describe(rule: &Rule) -> String {
    let parts = [
        ("APIGroups", &rule.api_groups),
        ("Resources", &rule.resources),
        ("ResourceNames", &rule.resource_names),
        ("NonResourceURLs", &rule.non_resource_urls),
        ("Verbs", &rule.verbs),
    ];
    let values: Vec<String> = parts
        .iter()
        .filter(|(_, list)| !list.is_empty())
        .map(|(name, list)| format!("{name}:{}", quote_list(list)))
        .collect();
    format!("{{{}}}", values.join(", "))
}

/// Formats a list like Go's `%q`: `["a" "b"]`.
pub(super) fn quote_list(list: &[String]) -> String {
    let values: Vec<String> = list.iter().map(|value| format!("{value:?}")).collect();
    format!("[{}]", values.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe_missing(held: &[Rule], requested: &[Rule]) -> String {
        match find_missing(held, requested) {
            MissingPermissions::Rules(rules) => {
                rules.iter().map(describe).collect::<Vec<_>>().join(" ")
            }
            MissingPermissions::TooMany => "too many".into(),
        }
    }

    #[test]
    fn reports_uncovered_permissions() {
        let rule = Rule::new;
        let named = |name: &str| Rule {
            resource_names: vec![name.into()],
            ..rule(&["get"], &[""], &["pods"])
        };
        let path = |url: &str| Rule::for_paths(&["get"], &[url]);
        let cases = [
            (rule(&["get", "list"], &[""], &["pods"]), rule(&["get"], &[""], &["pods"]), ""),
            (
                rule(&["get"], &[""], &["pods"]),
                rule(&["get", "list", "watch"], &[""], &["pods"]),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["list" "watch"]}"#,
            ),
            (rule(&["*"], &["*"], &["*"]), rule(&["get"], &["x"], &["pods/log", "*"]), ""),
            (
                rule(&["get"], &[""], &["pods"]),
                rule(&["*"], &[""], &["pods"]),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["*"]}"#,
            ),
            (rule(&["get"], &[""], &["*/log"]), rule(&["get"], &[""], &["pods/log"]), ""),
            (
                rule(&["get"], &[""], &["pods"]),
                rule(&["get"], &[""], &["pods/log"]),
                r#"{APIGroups:[""], Resources:["pods/log"], Verbs:["get"]}"#,
            ),
            (rule(&["get"], &[""], &["pods"]), named("a"), ""),
            (named("a"), named("a"), ""),
            (
                named("a"),
                named("b"),
                r#"{APIGroups:[""], Resources:["pods"], ResourceNames:["b"], Verbs:["get"]}"#,
            ),
            (
                named("a"),
                rule(&["get"], &[""], &["pods"]),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["get"]}"#,
            ),
            (path("/apis/*"), path("/apis/x/*"), ""),
            (path("/apis/x"), path("/apis/*"), r#"{NonResourceURLs:["/apis/*"], Verbs:["get"]}"#),
            (
                rule(&["*"], &["*"], &["*"]),
                path("/version"),
                r#"{NonResourceURLs:["/version"], Verbs:["get"]}"#,
            ),
        ];
        for (held, requested, expected) in cases {
            assert_eq!(
                describe_missing(std::slice::from_ref(&held), std::slice::from_ref(&requested)),
                expected,
                "{held:?} {requested:?}"
            );
        }
        // Coverage can come from several rules combined.
        let get = rule(&["get"], &[""], &["pods"]);
        let list = rule(&["list"], &[""], &["pods"]);
        assert_eq!(describe_missing(&[get, list], &[rule(&["get", "list"], &[""], &["pods"])]), "");
    }

    #[test]
    fn work_is_bounded() {
        let many: Vec<String> = (0..1000).map(|n| n.to_string()).collect();
        let requested = Rule {
            verbs: many.clone(),
            api_groups: many.clone(),
            resources: many,
            ..Rule::default()
        };
        assert_eq!(describe_missing(&[Rule::all_resources()], &[requested]), "too many");
    }
}
