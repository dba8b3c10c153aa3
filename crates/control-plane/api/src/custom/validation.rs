//! Validates CustomResourceDefinitions (spec/custom-resources.md 1).
//!
//! Validation runs the same parsers as [`super::CustomDefinition::parse`], so every stored
//! definition can be served.

use piecework_json::Value;

use super::{Conversion, lifecycle, names, schema, version};
use crate::{
    decode::exceeds_depth,
    meta,
    names::validate_dns_subdomain,
    status::{FieldError, MAX_REPORTED_ERRORS},
    validation::meta::{
        fields::{check_format, check_one_of, check_required, find_duplicates, list, text},
        metadata::check_immutable,
    },
};

/// Maximum nesting of a definition's JSON. It leaves room for an enclosing list, watch event or
/// review below the limits of parsers and patches.
const MAX_DEFINITION_DEPTH: usize = 96;
/// Maximum length of each list in a definition's spec, outside its schemas.
const MAX_DEFINITION_ITEMS: usize = 128;

pub(crate) fn validate(crd: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let spec = &crd["spec"];
    if old.is_none()
        && meta::name(crd) != format!("{}.{}", text(&spec["names"], "plural"), text(spec, "group"))
    {
        let detail = "must be spec.names.plural+\".\"+spec.group";
        errors.push(FieldError::invalid("metadata.name", meta::name(crd), detail));
    }
    errors.extend(lifecycle::validate_approval(crd));
    if old.is_some_and(|old| old["spec"] == *spec) {
        return;
    }
    if let Some(error) = check_limits(crd) {
        errors.push(error);
        return;
    }
    let versions: Vec<Value> =
        list(spec, "versions").iter().map(|version| version["name"].clone()).collect();
    validate_spec(spec, &versions, errors);
    if let Some(old) = old {
        let before = &old["spec"];
        if lifecycle::is_established(old) {
            check_immutable(spec, before, "spec", "scope", errors);
            check_immutable(&spec["names"], &before["names"], "spec.names", "kind", errors);
        }
        check_immutable(spec, before, "spec", "group", errors);
        check_immutable(&spec["names"], &before["names"], "spec.names", "plural", errors);
    }
    validate_stored_versions(list(&crd["status"], "storedVersions"), &versions, errors);
}

/// Returns warnings about the schemas of a definition.
pub(crate) fn warn(crd: &Value) -> Vec<String> {
    let versions = list(&crd["spec"], "versions").iter();
    schema::warn_unknown_formats(
        versions.map(|version| &version["schema"]["openAPIV3Schema"]).collect(),
    )
}

fn check_limits(crd: &Value) -> Option<FieldError> {
    if exceeds_depth(crd, MAX_DEFINITION_DEPTH) {
        let detail = format!("the definition is nested more than {MAX_DEFINITION_DEPTH} deep");
        return Some(FieldError::forbidden("spec.versions", detail));
    }
    let check = |parent: &Value, path: &str, fields: &[&str]| {
        let field = fields.iter().find(|field| list(parent, field).len() > MAX_DEFINITION_ITEMS)?;
        let count = list(parent, field).len();
        Some(FieldError::too_many(format!("{path}.{field}"), count, MAX_DEFINITION_ITEMS))
    };
    let spec = &crd["spec"];
    let webhook = &spec["conversion"]["webhook"];
    check(spec, "spec", &["versions"])
        .or_else(|| check(&spec["names"], "spec.names", &["shortNames", "categories"]))
        .or_else(|| check(webhook, "spec.conversion", &["conversionReviewVersions"]))
        .or_else(|| {
            list(spec, "versions").iter().enumerate().find_map(|(index, version)| {
                let path = format!("spec.versions[{index}]");
                check(version, &path, &["selectableFields"])
            })
        })
}

/// `versions` are the names in `spec.versions`.
fn validate_spec(spec: &Value, versions: &[Value], errors: &mut Vec<FieldError>) {
    check_required(spec, "spec", &["group", "scope"], errors);
    check_format(spec, "spec", "group", validate_group, errors);
    check_one_of(spec, "spec", "scope", &["Cluster", "Namespaced"], errors);
    version::parse_all(spec, errors);
    let invalid = |detail: &str| FieldError::invalid("spec.versions", versions.to_vec(), detail);
    if find_duplicates(versions).next().is_some() {
        errors.push(invalid("must contain unique version names"));
    }
    if lifecycle::list_storage_versions(spec).count() != 1 {
        errors.push(invalid("must have exactly one version marked as storage version"));
    }
    names::validate(&spec["names"], errors);
    Conversion::parse(&spec["conversion"], errors);
    if spec["preserveUnknownFields"] == true {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in \
                      spec.versions[*].schema instead";
        errors.push(FieldError::invalid("spec.preserveUnknownFields", true, detail));
    }
}

fn validate_group(group: &str) -> Vec<String> {
    let mut details = validate_dns_subdomain(group);
    if details.is_empty() && !group.contains('.') {
        details.push("should be a domain with at least one dot".to_owned());
    }
    details
}

fn validate_stored_versions(stored: &[Value], versions: &[Value], errors: &mut Vec<FieldError>) {
    if stored.is_empty() {
        let detail = "must have at least one stored version";
        errors.push(FieldError::invalid("status.storedVersions", Value::Null, detail));
    }
    let missing = stored.iter().enumerate().filter(|(_, name)| !versions.contains(name));
    for (index, name) in missing.take(MAX_REPORTED_ERRORS) {
        let name = name.as_str().unwrap_or_default();
        let detail = format!(
            "missing from spec.versions; {name} was previously a storage version, and must remain \
             in spec.versions until a storage migration ensures no data remains persisted in \
             {name} and removes {name} from status.storedVersions"
        );
        errors.push(FieldError::invalid(format!("status.storedVersions[{index}]"), name, detail));
    }
}
