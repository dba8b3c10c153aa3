//! Which stored objects cannot match a selector, told from their bytes: decoding one costs hundreds of times as much as searching it.
//!
//! In: selectors, keys and stored bytes. Out: whether the object has to be decoded and asked. Never: a no for one that matches.
//!
//! Who asks for `job-name=pi` among ten thousand Pods gets only those that have the string `"pi"` somewhere.

use memchr::memmem::Finder;
use piecework_api::selector::{FieldSelector, LabelSelector, Operator};

/// Fields that are strings, and that no default fills in when an object is read.
const STORED_FIELDS: [&str; 7] =
    ["metadata.namespace", "spec.nodeName", "involvedObject.name", "involvedObject.uid", "regarding.name", "regarding.uid", "reason"];
/// Most strings that an object's bytes are searched for on behalf of one selector.
const SEARCHES: usize = 16;

#[derive(Debug, Clone, Default)]
pub(crate) struct Prefilter {
    /// Of the only object that can match. Whoever waits for a Job watches it so, and is shown each change of every other.
    name: Option<String>,
    /// An object that matches has one string of each list.
    lists: Vec<Vec<Finder<'static>>>,
}

impl Prefilter {
    pub(crate) fn new(labels: &LabelSelector, fields: &FieldSelector) -> Self {
        // Labels that defaults add have values that stand elsewhere in the object.
        let of_labels = labels.requirements.iter().filter(|wanted| wanted.operator == Operator::In).map(|wanted| &wanted.values[..]);
        let equal = fields.terms.iter().filter(|(field, equals, _)| *equals && STORED_FIELDS.contains(&field.as_str()));
        let (mut lists, mut searches) = (Vec::new(), 0);
        for values in of_labels.chain(equal.map(|(_, _, value)| std::slice::from_ref(value))) {
            if searches + values.len() <= SEARCHES && values.iter().all(|value| is_written_as_it_is(value)) {
                searches += values.len();
                lists.push(values.iter().map(|value| Finder::new(&format!("\"{value}\"")).into_owned()).collect());
            }
        }
        Prefilter { name: fields.name().map(str::to_owned), lists }
    }

    pub(crate) fn may_match(&self, key: &str, stored: &[u8]) -> bool {
        self.name.as_ref().is_none_or(|name| key.ends_with(name))
            && self.lists.iter().all(|values| values.iter().any(|value| value.find(stored).is_some()))
    }
}

/// Not the empty one, which also stands for a field that is missing.
fn is_written_as_it_is(value: &str) -> bool {
    !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_what_cannot_match_is_passed_over() {
        let kind = piecework_api::kinds::by_kind("v1", "Pod").unwrap();
        let stored = br#"{"metadata":{"labels":{"app":"web","tier":""},"name":"a\"b"},"spec":{"nodeName":"node-10"}}"#;
        let many = format!("app in ({})", (0..=SEARCHES).map(|number| number.to_string()).collect::<Vec<_>>().join(","));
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
            ("app=we", "", false),
            ("app in (db,cache)", "", false),
            ("app=web", "spec.nodeName=node-1", false),
        ];
        for (labels, fields, decoded) in rows {
            let prefilter = Prefilter::new(&LabelSelector::parse(labels).unwrap(), &FieldSelector::parse(kind, fields).unwrap());
            assert_eq!(prefilter.may_match("/core/pods/default/a\"b", stored), decoded, "{labels} {fields}");
        }
    }
}
