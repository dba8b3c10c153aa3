//! Matches typed `LabelSelector`s against label maps. An unknown operator matches nothing.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// Returns true if `selector` matches `labels`. `None` matches nothing and an empty selector
/// matches everything (API reference, LabelSelector).
pub fn matches(
    selector: Option<&LabelSelector>,
    labels: Option<&BTreeMap<String, String>>,
) -> bool {
    let Some(selector) = selector else { return false };
    let value = |key: &str| labels.and_then(|labels| labels.get(key));
    selector.match_labels.iter().flatten().all(|(key, expected)| value(key) == Some(expected))
        && selector.match_expressions.iter().flatten().all(|term| {
            matches_requirement(
                &term.operator,
                term.values.as_deref().unwrap_or_default(),
                value(&term.key).map(String::as_str),
            )
        })
}

/// Evaluates one requirement against a label whose value is `actual`.
pub(crate) fn matches_requirement(operator: &str, values: &[String], actual: Option<&str>) -> bool {
    let listed = actual.is_some_and(|actual| values.iter().any(|value| value == actual));
    match operator {
        "In" => listed,
        "NotIn" => !listed,
        "Exists" => actual.is_some(),
        "DoesNotExist" => actual.is_none(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;

    use super::*;

    #[test]
    fn operators() {
        let labels: BTreeMap<String, String> = [("a".to_owned(), "1".to_owned())].into();
        let rows = [
            ("a", "In", vec!["1", "2"], true),
            ("a", "In", vec!["2"], false),
            ("b", "In", vec!["1"], false),
            ("a", "NotIn", vec!["1"], false),
            ("b", "NotIn", vec!["1"], true),
            ("a", "Exists", vec![], true),
            ("b", "Exists", vec![], false),
            ("b", "DoesNotExist", vec![], true),
            ("a", "DoesNotExist", vec![], false),
            ("a", "Near", vec!["1"], false),
        ];
        for (key, operator, values, expected) in rows {
            let selector = LabelSelector {
                match_labels: None,
                match_expressions: Some(vec![LabelSelectorRequirement {
                    key: key.into(),
                    operator: operator.into(),
                    values: Some(values.iter().map(|v| (*v).to_owned()).collect()),
                }]),
            };
            assert_eq!(
                matches(Some(&selector), Some(&labels)),
                expected,
                "{key} {operator} {values:?}"
            );
        }
        assert!(!matches(None, Some(&labels)));
        assert!(matches(Some(&LabelSelector::default()), None));
    }
}
