//! The names of a custom resource, and conflicts over them.
//!
//! Within an API group, each name is in the `status.acceptedNames` of at most one definition.

use std::collections::BTreeSet;

use jiff::Timestamp;
use piecework_json::{Value, json};

use super::lifecycle::{ESTABLISHED, NAMES_ACCEPTED, is_established};
use crate::{
    meta,
    names::validate_dns_1035_label,
    status::FieldError,
    strategy::conditions,
    validation::meta::fields::{check_format, check_required, list, text},
};

const RESOURCE_FIELDS: &[&str] = &["plural", "singular", "shortNames"];
const KIND_FIELDS: &[&str] = &["kind", "listKind"];

/// Each field of the names, the fields of other definitions that it competes with, and the reason
/// that reports a conflict.
const FIELDS: [(&str, &[&str], &str); 6] = [
    ("plural", RESOURCE_FIELDS, "PluralConflict"),
    ("singular", RESOURCE_FIELDS, "SingularConflict"),
    ("shortNames", RESOURCE_FIELDS, "ShortNamesConflict"),
    ("kind", KIND_FIELDS, "KindConflict"),
    ("listKind", KIND_FIELDS, "ListKindConflict"),
    ("categories", &[], ""),
];

/// The names under which a custom resource is served.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    pub plural: String,
    pub singular: String,
    pub kind: String,
    pub list_kind: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
}

impl Names {
    pub(super) fn parse(names: &Value) -> Self {
        Names {
            plural: text(names, "plural").to_owned(),
            singular: text(names, "singular").to_owned(),
            kind: text(names, "kind").to_owned(),
            list_kind: text(names, "listKind").to_owned(),
            short_names: read_field(names, "shortNames").map(str::to_owned).collect(),
            categories: read_field(names, "categories").map(str::to_owned).collect(),
        }
    }
}

/// Reads a field that holds one name or a list of them.
fn read_field<'a>(names: &'a Value, field: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    list(names, field).iter().chain(names.get(field)).filter_map(Value::as_str)
}

/// Returns true if the requested names of a definition differ from the accepted ones.
pub fn has_pending_names(crd: &Value) -> bool {
    crd["spec"]["names"] != crd["status"]["acceptedNames"]
}

/// Gives a definition each requested name that no other definition in `group` holds, and sets its
/// `NamesAccepted` and `Established` conditions.
pub fn accept_names(crd: &mut Value, group: &[Value], now: Timestamp) {
    let others = group.iter().filter(|other| meta::name(other) != meta::name(crd));
    let held: Vec<&Value> = others.map(|other| &other["status"]["acceptedNames"]).collect();
    let requested = &crd["spec"]["names"];
    let mut accepted = json!({});
    let mut conflict = None;
    for (field, competitors, reason) in FIELDS {
        let mut taken = BTreeSet::new();
        for competitor in competitors {
            taken.extend(held.iter().flat_map(|names| read_field(names, competitor)));
        }
        let messages: Vec<String> = read_field(requested, field)
            .filter(|name| taken.contains(name))
            .map(|name| format!("{name:?} is already in use"))
            .collect();
        let source = if messages.is_empty() { requested } else { &crd["status"]["acceptedNames"] };
        if let Some(value) = source.get(field) {
            accepted[field] = value.clone();
        }
        match messages.as_slice() {
            [] => {}
            [message] => conflict = Some((reason, message.clone())),
            several => conflict = Some((reason, format!("[{}]", several.join(", ")))),
        }
    }
    let state = match &conflict {
        Some((reason, message)) => (false, *reason, message.as_str()),
        None => (true, "NoConflicts", "no conflicts found"),
    };
    conditions::set(crd, NAMES_ACCEPTED, state, now);
    // A definition that is being deleted must not start to accept objects.
    let state = if is_established(crd) || (conflict.is_none() && !meta::is_deleting(crd)) {
        (true, "InitialNamesAccepted", "the initial names have been accepted")
    } else {
        (false, "NotAccepted", "not all names are accepted")
    };
    conditions::set(crd, ESTABLISHED, state, now);
    crd["status"]["acceptedNames"] = accepted;
}

/// Validates `spec.names`.
pub(super) fn validate(names: &Value, errors: &mut Vec<FieldError>) {
    let path = "spec.names";
    check_required(names, path, &["plural", "singular", "kind", "listKind"], errors);
    for field in ["plural", "singular"] {
        check_format(names, path, field, validate_dns_1035_label, errors);
    }
    for field in KIND_FIELDS {
        check_format(names, path, field, validate_kind, errors);
    }
    let kind = text(names, "kind");
    if !kind.is_empty() && kind == text(names, "listKind") {
        let detail = "kind and listKind may not be the same";
        errors.push(FieldError::invalid("spec.names.listKind", kind, detail));
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in read_field(names, field).enumerate() {
            for detail in validate_dns_1035_label(name) {
                errors.push(FieldError::invalid(format!("{path}.{field}[{index}]"), name, detail));
            }
        }
    }
}

fn validate_kind(kind: &str) -> Vec<String> {
    validate_dns_1035_label(&kind.to_ascii_lowercase())
        .iter()
        .map(|detail| format!("may have mixed case, but should otherwise match: {detail}"))
        .collect()
}
