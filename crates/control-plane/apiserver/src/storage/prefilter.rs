//! Rules out objects that cannot match a selector by searching their stored bytes, which is
//! hundreds of times cheaper than decoding them.
//!
//! For `job-name=pi`, only objects that contain the string `"pi"` are decoded. There are no false
//! negatives.

use memchr::memmem::Finder;
use piecework_api::{
    kinds::Kind,
    selector::{FieldSelector, LabelSelector, Operator},
};
use piecework_json::iter_raw_fields;
use piecework_store::{Entry, WatchFilter};

use super::{conversion, keys};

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
    /// The node required by the selector. Each agent watches the Pods of its node.
    node: Option<String>,
    /// A matching object contains at least one string from each list.
    lists: Vec<Vec<Finder<'static>>>,
}

impl Prefilter {
    pub(crate) fn for_kind(kind: &Kind, labels: &LabelSelector, fields: &FieldSelector) -> Self {
        if kind.custom().is_none() {
            return Self::new(labels, fields);
        }
        // Any field outside the metadata may come from a default, and labels from a webhook.
        let mut fields = fields.clone();
        fields.terms.retain(|(field, ..)| field.starts_with("metadata."));
        if conversion::uses_webhook(kind) {
            Self::new(&LabelSelector::default(), &fields)
        } else {
            Self::new(labels, &fields)
        }
    }

    pub(crate) fn new(labels: &LabelSelector, fields: &FieldSelector) -> Self {
        // Values of defaulted labels also occur elsewhere in the object, so they are still found.
        let label_values = labels
            .requirements
            .iter()
            .filter(|requirement| requirement.operator == Operator::In)
            .map(|requirement| &requirement.values[..]);
        let equal =
            fields.terms.iter().filter(|(field, equals, value)| *equals && is_stored(field, value));
        let mut lists = Vec::new();
        let mut searches = 0;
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
        let node = fields.terms.iter().find_map(|(field, equals, value)| {
            (field == "spec.nodeName" && *equals && is_searchable(value)).then(|| value.clone())
        });
        Prefilter { name: fields.name().map(str::to_owned), node, lists }
    }

    /// Returns the filter by which the store can index a watch, so that it is not woken for the
    /// objects of other nodes or with other names.
    pub(crate) fn to_watch_filter(&self) -> Option<WatchFilter> {
        if let Some(value) = self.name.clone() {
            return Some(build_name_filter(value));
        }
        let value = self.node.clone()?;
        Some(WatchFilter { field: "spec.nodeName", extract: extract_node_name, value })
    }

    pub(crate) fn may_match(&self, key: &str, stored: &[u8]) -> bool {
        self.name.as_ref().is_none_or(|name| key.ends_with(name))
            && self
                .lists
                .iter()
                .all(|values| values.iter().any(|value| value.find(stored).is_some()))
    }
}

pub(super) fn build_name_filter(value: String) -> WatchFilter {
    WatchFilter { field: "metadata.name", extract: extract_name, value }
}

fn extract_name(entry: &Entry) -> Option<&str> {
    Some(keys::parse_name(&entry.key))
}

pub(crate) fn extract_node_name(entry: &Entry) -> Option<&str> {
    let object = str::from_utf8(&entry.value).ok()?;
    let (_, spec) = iter_raw_fields(object).find(|(name, _)| *name == "spec")?;
    let (_, node) = iter_raw_fields(spec).find(|(name, _)| *name == "nodeName")?;
    node.strip_prefix('"')?.strip_suffix('"')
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
    fn watch_filter_reads_only_the_selected_field() {
        let kind = piecework_api::kinds::by_kind("v1", "Pod").unwrap();
        let entry = Entry {
            key: "/core/pods/default/web".into(),
            value: r#"{"metadata":{"labels":{"nodeName":"b"}},"spec":{"nodeName":"a"}}"#.into(),
            create_revision: 1,
            mod_revision: 1,
        };
        // (fields, whether the entry matches, if there is a filter)
        let rows = [
            ("spec.nodeName=a,status.phase=Running", Some(true)),
            ("spec.nodeName=b", Some(false)),
            ("spec.nodeName!=b", None),
            ("spec.nodeName=", None),
            ("metadata.name=web", Some(true)),
            ("metadata.name=eb", Some(false)),
        ];
        for (fields, expected) in rows {
            let selector = FieldSelector::parse(kind, fields).unwrap();
            let filter = Prefilter::new(&LabelSelector::default(), &selector).to_watch_filter();
            let matches = filter.map(|filter| (filter.extract)(&entry) == Some(&*filter.value));
            assert_eq!(matches, expected, "{fields}");
        }
    }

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
