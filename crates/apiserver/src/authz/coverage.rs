//! Whether somebody who holds some rules may hand out others (upstream's escalation check).
//!
//! In: rules held, rules wanted. Out: what is wanted and not held, verb by verb. Never: more work than the named bound; beyond it nothing
//! counts as covered.

use std::collections::BTreeMap;

use piecework_api::status::MAXIMUM_SHOWN_BYTES;

use super::{
    Rule,
    rule::{covers_path, covers_resource, has},
};

/// Most single permissions (verb, group, resource and name, or verb and path) that one change of a role is taken apart into.
pub const MAX_SINGLE_PERMISSIONS: usize = 20_000;

/// What is missing.
pub(super) enum Missing {
    Rules(Vec<Rule>),
    TooMany,
}

/// The parts of `wanted` that no single rule of `held` covers; those that differ only in their verb come together.
pub(super) fn missing(held: &[Rule], wanted: &[Rule]) -> Missing {
    if wanted.iter().map(weight).fold(0, usize::saturating_add) > MAX_SINGLE_PERMISSIONS {
        return Missing::TooMany;
    }
    let mut left: BTreeMap<Rule, Vec<String>> = BTreeMap::new();
    for part in wanted.iter().flat_map(single_permissions) {
        if !held.iter().any(|rule| covers(rule, &part)) {
            let key = Rule { verbs: Vec::new(), ..part.clone() };
            let verbs = left.entry(key).or_default();
            if !verbs.contains(&part.verbs[0]) {
                verbs.extend(part.verbs);
            }
        }
    }
    Missing::Rules(left.into_iter().map(|(rule, verbs)| Rule { verbs, ..rule }).collect())
}

/// How many single permissions a rule has. Each is a copy of its texts, so those of a rule with long ones count as several.
fn weight(rule: &Rule) -> usize {
    let product = |factors: &[usize]| factors.iter().copied().fold(1, usize::saturating_mul);
    let texts = [&rule.verbs, &rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls];
    let longest = texts.into_iter().flatten().map(String::len).max().unwrap_or(0);
    let targets = product(&[rule.api_groups.len(), rule.resources.len(), rule.resource_names.len().max(1)]);
    product(&[rule.verbs.len(), targets.saturating_add(rule.non_resource_urls.len()), 1 + longest / MAXIMUM_SHOWN_BYTES])
}

fn single_permissions(rule: &Rule) -> Vec<Rule> {
    let mut parts = Vec::new();
    let one = |text: &String| vec![text.clone()];
    for verb in &rule.verbs {
        for group in &rule.api_groups {
            for resource in &rule.resources {
                let part = Rule { verbs: one(verb), api_groups: one(group), resources: one(resource), ..Rule::default() };
                if rule.resource_names.is_empty() {
                    parts.push(part);
                } else {
                    parts.extend(rule.resource_names.iter().map(|name| Rule { resource_names: one(name), ..part.clone() }));
                }
            }
        }
        parts.extend(rule.non_resource_urls.iter().map(|url| Rule { verbs: one(verb), non_resource_urls: one(url), ..Rule::default() }));
    }
    parts
}

/// `part` is a single permission.
fn covers(held: &Rule, part: &Rule) -> bool {
    let every = |own: &[String], wanted: &[String]| wanted.iter().all(|text| has(own, text));
    if !every(&held.verbs, &part.verbs) {
        return false;
    }
    if let [url] = part.non_resource_urls.as_slice() {
        return held.non_resource_urls.iter().any(|own| covers_path(own, url));
    }
    let resources = part.resources.iter().all(|wanted| {
        let (resource, subresource) = wanted.split_once('/').unwrap_or((wanted, ""));
        held.resources.iter().any(|own| own == wanted || covers_resource(own, resource, subresource))
    });
    let names = held.resource_names.is_empty()
        || (!part.resource_names.is_empty() && part.resource_names.iter().all(|name| held.resource_names.contains(name)));
    every(&held.api_groups, &part.api_groups) && resources && names
}

/// `{APIGroups:["batch"], Resources:["jobs"], Verbs:["get" "list"]}`: how upstream writes a rule in messages.
pub(super) fn describe(rule: &Rule) -> String {
    let parts = [
        ("APIGroups", &rule.api_groups),
        ("Resources", &rule.resources),
        ("ResourceNames", &rule.resource_names),
        ("NonResourceURLs", &rule.non_resource_urls),
        ("Verbs", &rule.verbs),
    ];
    let texts: Vec<String> =
        parts.iter().filter(|(_, list)| !list.is_empty()).map(|(name, list)| format!("{name}:{}", quoted(list))).collect();
    format!("{{{}}}", texts.join(", "))
}

/// `["a" "b"]`
pub(super) fn quoted(list: &[String]) -> String {
    let texts: Vec<String> = list.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", texts.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(held: &[Rule], wanted: &[Rule]) -> String {
        match missing(held, wanted) {
            Missing::Rules(rules) => rules.iter().map(describe).collect::<Vec<_>>().join(" "),
            Missing::TooMany => "too many".into(),
        }
    }

    #[test]
    fn table_of_covers() {
        let rule = Rule::of;
        let named = |name: &str| Rule { resource_names: vec![name.into()], ..rule(&["get"], &[""], &["pods"]) };
        let path = |url: &str| Rule::of_paths(&["get"], &[url]);
        let cases = [
            (rule(&["get", "list"], &[""], &["pods"]), rule(&["get"], &[""], &["pods"]), ""),
            (
                rule(&["get"], &[""], &["pods"]),
                rule(&["get", "list", "watch"], &[""], &["pods"]),
                r#"{APIGroups:[""], Resources:["pods"], Verbs:["list" "watch"]}"#,
            ),
            (rule(&["*"], &["*"], &["*"]), rule(&["get"], &["x"], &["pods/log", "*"]), ""),
            (rule(&["get"], &[""], &["pods"]), rule(&["*"], &[""], &["pods"]), r#"{APIGroups:[""], Resources:["pods"], Verbs:["*"]}"#),
            (rule(&["get"], &[""], &["*/log"]), rule(&["get"], &[""], &["pods/log"]), ""),
            (
                rule(&["get"], &[""], &["pods"]),
                rule(&["get"], &[""], &["pods/log"]),
                r#"{APIGroups:[""], Resources:["pods/log"], Verbs:["get"]}"#,
            ),
            (rule(&["get"], &[""], &["pods"]), named("a"), ""),
            (named("a"), named("a"), ""),
            (named("a"), named("b"), r#"{APIGroups:[""], Resources:["pods"], ResourceNames:["b"], Verbs:["get"]}"#),
            (named("a"), rule(&["get"], &[""], &["pods"]), r#"{APIGroups:[""], Resources:["pods"], Verbs:["get"]}"#),
            (path("/apis/*"), path("/apis/x/*"), ""),
            (path("/apis/x"), path("/apis/*"), r#"{NonResourceURLs:["/apis/*"], Verbs:["get"]}"#),
            (rule(&["*"], &["*"], &["*"]), path("/version"), r#"{NonResourceURLs:["/version"], Verbs:["get"]}"#),
        ];
        for (held, wanted, expected) in cases {
            assert_eq!(left(std::slice::from_ref(&held), std::slice::from_ref(&wanted)), expected, "{held:?} {wanted:?}");
        }
        // Two rules together do what neither does alone.
        let (get, list) = (rule(&["get"], &[""], &["pods"]), rule(&["list"], &[""], &["pods"]));
        assert_eq!(left(&[get, list], &[rule(&["get", "list"], &[""], &["pods"])]), "");
    }

    #[test]
    fn work_is_bounded() {
        let many: Vec<String> = (0..1000).map(|n| n.to_string()).collect();
        let wanted = Rule { verbs: many.clone(), api_groups: many.clone(), resources: many, ..Rule::default() };
        assert_eq!(left(&[Rule::everything()], &[wanted]), "too many");
    }
}
