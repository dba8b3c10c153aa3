//! Evaluates the success policy, which lets an Indexed Job complete early (spec/jobs.md 4.9.4).

use k8s_openapi::api::batch::v1::{JobSpec, SuccessPolicyRule};
use piecework_api::index_set::CompletionIndexes;

use super::indexed::IndexProgress;

/// Returns the index of the first satisfied rule. No rule matches until an index has completed.
pub fn find_matching_rule(spec: &JobSpec, progress: &IndexProgress) -> Option<usize> {
    let rules = &spec.success_policy.as_ref()?.rules;
    (!progress.completed.is_empty())
        .then(|| rules.iter().position(|rule| is_satisfied(rule, progress)))?
}

fn is_satisfied(rule: &SuccessPolicyRule, progress: &IndexProgress) -> bool {
    let count = rule.succeeded_count.map(i64::from);
    match (&rule.succeeded_indexes, count) {
        (Some(text), count) => {
            let listed = CompletionIndexes::parse(text, progress.limit);
            let required = count.map_or(listed.len(), |count| count.min(listed.len()));
            // A rule that names no index is never met.
            !listed.is_empty() && progress.completed.intersection(&listed).len() >= required
        }
        (None, Some(count)) => progress.completed.len() >= count,
        (None, None) => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_first_satisfied_rule() {
        let by_index = json!({"succeededIndexes": "2-4"});
        let two_of = json!({"succeededIndexes": "2-4", "succeededCount": 2});
        let any_three = json!({"succeededCount": 3});
        // (rules, completed, matched)
        let rows = [
            (json!([by_index]), "2,3", None),
            (json!([by_index]), "0,2-4", Some(0)),
            (json!([two_of]), "2", None),
            (json!([two_of]), "0,2,4", Some(0)),
            (json!([any_three]), "0,5", None),
            (json!([any_three]), "0,3,5", Some(0)),
            (json!([by_index, any_three]), "0,3,5", Some(1)),
            (json!([{"succeededCount": 0}]), "", None),
            (json!([{"succeededCount": 0}]), "1", Some(0)),
            (json!([{}]), "0-5", None),
            (json!([{"succeededIndexes": ""}]), "0-5", None),
            (json!([{"succeededIndexes": "", "succeededCount": 1}]), "0-5", None),
        ];
        for (rules, completed, expected) in rows {
            let spec: JobSpec = piecework_codec::from_value(json!({
                "completionMode": "Indexed",
                "completions": 6,
                "successPolicy": {"rules": rules},
                "template": {},
            }))
            .unwrap();
            let mut progress = IndexProgress::from_status(&spec, &Default::default()).unwrap();
            progress.completed = CompletionIndexes::parse(completed, 6);
            assert_eq!(find_matching_rule(&spec, &progress), expected, "{rules} {completed}");
        }
    }
}
