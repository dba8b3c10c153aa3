//! Rules out objects that cannot match a selector by searching their stored bytes, which is
//! hundreds of times cheaper than decoding them.
//!
//! For `job-name=pi`, only objects that contain the string `"pi"` are decoded. There are no false
//! negatives.

use memchr::memmem::Finder;
use piecework_api::selector::{FieldSelector, LabelSelector, Operator};

/// String fields that defaulting never fills in on read.
const STORED_FIELDS: [&str; 7] = [
    "metadata.namespace",
    "spec.nodeName",
    "involvedObject.name",
    "involvedObject.uid",
    "regarding.name",
    "regarding.uid",
    "reason",
];
/// Values of `status.phase` that only select Pods, whose phase is always stored.
const POD_PHASES: [&str; 4] = ["Pending", "Running", "Succeeded", "Failed"];
/// Maximum substring searches per object and selector.
const MAX_SEARCHES: usize = 16;

#[derive(Debug, Clone, Default)]
pub(crate) struct Prefilter {
    /// The name required by the selector. Clients waiting for one Job watch by name, and must
    /// cheaply skip changes to all others.
    name: Option<String>,
    /// A matching object contains at least one string from each list.
    lists: Vec<Vec<Finder<'static>>>,
}

impl Prefilter {
    pub(crate) fn new(labels: &LabelSelector, fields: &FieldSelector) -> Self {
        // Values of defaulted labels also occur elsewhere in the object, so they are still found.
        let label_values = labels
            .requirements
            .iter()
            .filter(|requirement| requirement.operator == Operator::In)
            .map(|requirement| &requirement.values[..]);
        let equal =
            fields.terms.iter().filter(|(field, equals, value)| *equals && is_stored(field, value));
        let (mut lists, mut searches) = (Vec::new(), 0);
        for values in label_values.chain(equal.map(|(_, _, value)| std::slice::from_ref(value))) {
            if searches + values.len() <= MAX_SEARCHES
                && values.iter().all(|value| is_searchable(value))
            {
                searches += values.len();
                lists.push(
                    values
                        .iter()
                        .map(|value| Finder::new(&format!("\"{value}\"")).into_owned())
                        .collect(),
                );
            }
        }
        Prefilter { name: fields.name().map(str::to_owned), lists }
    }

    pub(crate) fn may_match(&self, key: &str, stored: &[u8]) -> bool {
        self.name.as_ref().is_none_or(|name| key.ends_with(name))
            && self
                .lists
                .iter()
                .all(|values| values.iter().any(|value| value.find(stored).is_some()))
    }
}

fn is_stored(field: &str, value: &str) -> bool {
    STORED_FIELDS.contains(&field) || (field == "status.phase" && POD_PHASES.contains(&value))
}

/// Returns whether `value` appears verbatim in JSON. The empty string does not, since it also
/// matches a missing field.
fn is_searchable(value: &str) -> bool {
    !value.is_empty()
        && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn skips_only_objects_that_cannot_match() {
        let kind = piecework_api::kinds::by_kind("v1", "Pod").unwrap();
        let stored = br#"{"metadata":{"labels":{"app":"web","tier":""},"name":"a\"b"},"spec":{"nodeName":"node-10"}}"#;
        let many = format!(
            "app in ({})",
            (0..=MAX_SEARCHES).map(|number| number.to_string()).collect::<Vec<_>>().join(",")
        );
        // (labels, fields, is it decoded?)
        let rows = [
            ("", "", true),
            ("app=web", "spec.nodeName=node-10", true),
            ("app in (db,web),tier=", "", true),
            ("app!=db,!other,app notin (cache)", "spec.nodeName!=node-1", true),
            ("", "spec.restartPolicy=Always,spec.hostNetwork=false,metadata.namespace=", true),
            ("", "metadata.name=a\"b", true),
            (&many, "", true),
            ("", "metadata.name=web", false),
            ("", "status.phase!=Running", true),
            ("", "status.phase=Running", false),
            ("app=we", "", false),
            ("app in (db,cache)", "", false),
            ("app=web", "spec.nodeName=node-1", false),
        ];
        for (labels, fields, decoded) in rows {
            let prefilter = Prefilter::new(
                &LabelSelector::parse(labels).unwrap(),
                &FieldSelector::parse(kind, fields).unwrap(),
            );
            assert_eq!(
                prefilter.may_match("/core/pods/default/a\"b", stored),
                decoded,
                "{labels} {fields}"
            );
        }
    }
}
