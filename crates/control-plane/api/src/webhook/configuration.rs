//! Defaults and validates both kinds of webhook configuration.

use std::collections::BTreeSet;

use piecework_json::{Map, Value};

use super::{ClientConfig, MAX_COMPILE_COST, REVIEW_VERSIONS, VARIABLES};
use crate::{
    defaults::{items_mut, set_default},
    expression::{Budget, Expression},
    names,
    status::{FieldError, MAX_REPORTED_ERRORS},
    validation::meta::{
        fields::{
            check_format, check_one_of_strict, check_required, find_duplicates, int, is_present,
            list, text,
        },
        metadata,
    },
};

/// Maximum webhooks in one configuration.
const MAX_WEBHOOKS: usize = 256;
/// Maximum length of each list of strings in a webhook.
const MAX_LIST_ITEMS: usize = 1024;
/// Maximum match conditions of one webhook, as upstream.
const MAX_MATCH_CONDITIONS: usize = 64;
/// Maximum total size of the match conditions in one configuration, which bounds compile time.
const MAX_CONDITION_BYTES: usize = 64 << 10;
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

pub(crate) fn apply_validating_defaults(configuration: &mut Value) {
    for webhook in items_mut(configuration, "webhooks") {
        set_default(webhook, "failurePolicy", "Fail");
        set_default(webhook, "matchPolicy", "Equivalent");
        set_default(webhook, "namespaceSelector", Map::new());
        set_default(webhook, "objectSelector", Map::new());
        set_default(webhook, "timeoutSeconds", 10);
        items_mut(webhook, "rules").for_each(|rule| set_default(rule, "scope", "*"));
        webhook.get_mut("clientConfig").into_iter().for_each(ClientConfig::apply_defaults);
    }
}

pub(crate) fn apply_mutating_defaults(configuration: &mut Value) {
    apply_validating_defaults(configuration);
    for webhook in items_mut(configuration, "webhooks") {
        set_default(webhook, "reinvocationPolicy", "Never");
    }
}

/// Returns whether an update raises the generation.
pub(crate) fn has_changed(new: &Value, old: &Value) -> bool {
    new["webhooks"] != old["webhooks"]
}

pub(crate) fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    // A newer rule must not block the removal of a finalizer.
    if old.is_some_and(|old| !has_changed(new, old)) {
        return;
    }
    let webhooks = list(new, "webhooks");
    if webhooks.len() > MAX_WEBHOOKS {
        return errors.push(FieldError::too_many("webhooks", webhooks.len(), MAX_WEBHOOKS));
    }
    let conditions = webhooks.iter().flat_map(|webhook| list(webhook, "matchConditions"));
    let bytes: usize = conditions.map(|condition| text(condition, "expression").len()).sum();
    if bytes > MAX_CONDITION_BYTES {
        return errors
            .push(FieldError::too_long("webhooks[*].matchConditions", MAX_CONDITION_BYTES));
    }
    let mut budget = Budget::new(MAX_COMPILE_COST);
    validate_named_items(webhooks, "webhooks", &mut budget, errors, validate_webhook);
}

fn validate_named_items(
    items: &[Value],
    path: &str,
    budget: &mut Budget,
    errors: &mut Vec<FieldError>,
    validate_item: fn(&Value, &str, &mut Budget, &mut Vec<FieldError>),
) {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let path = format!("{path}[{index}]");
        let name = text(item, "name");
        check_required(item, &path, &["name"], errors);
        validate_item(item, &path, budget, errors);
        if !name.is_empty() && !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), name));
        }
        errors.truncate(MAX_REPORTED_ERRORS);
    }
}

fn validate_name(name: &str) -> Vec<String> {
    let mut messages = names::validate_dns_subdomain(name);
    if messages.is_empty() && name.split('.').count() < 3 {
        messages.push("should be a domain with at least three segments separated by dots".into());
    }
    messages
}

fn validate_webhook(
    webhook: &Value,
    path: &str,
    budget: &mut Budget,
    errors: &mut Vec<FieldError>,
) {
    check_format(webhook, path, "name", validate_name, errors);
    for (index, rule) in list(webhook, "rules").iter().enumerate() {
        validate_rule(rule, &format!("{path}.rules[{index}]"), errors);
        errors.truncate(MAX_REPORTED_ERRORS);
    }
    check_one_of_strict(webhook, path, "failurePolicy", &["Fail", "Ignore"], errors);
    check_one_of_strict(webhook, path, "matchPolicy", &["Equivalent", "Exact"], errors);
    if !is_present(webhook, "sideEffects") {
        let detail = "must specify one of None, NoneOnDryRun";
        errors.push(FieldError::required(format!("{path}.sideEffects"), detail));
    }
    check_one_of_strict(webhook, path, "sideEffects", &["None", "NoneOnDryRun"], errors);
    if let Some(seconds) = int(webhook, "timeoutSeconds").filter(|n| !(1..=30).contains(n)) {
        let detail = "the timeout value must be between 1 and 30 seconds";
        errors.push(FieldError::invalid(format!("{path}.timeoutSeconds"), seconds, detail));
    }
    for field in ["namespaceSelector", "objectSelector"] {
        metadata::validate_selector(&webhook[field], &format!("{path}.{field}"), errors);
    }
    check_one_of_strict(webhook, path, "reinvocationPolicy", &["IfNeeded", "Never"], errors);
    ClientConfig::parse(&webhook["clientConfig"], &format!("{path}.clientConfig"), errors);
    let conditions = list(webhook, "matchConditions");
    let list_path = format!("{path}.matchConditions");
    if conditions.len() > MAX_MATCH_CONDITIONS {
        errors.push(FieldError::too_many(list_path, conditions.len(), MAX_MATCH_CONDITIONS));
    } else {
        validate_named_items(conditions, &list_path, budget, errors, validate_condition);
    }
    let versions = list(webhook, "admissionReviewVersions");
    validate_review_versions(versions, &format!("{path}.admissionReviewVersions"), errors);
}

fn validate_condition(
    condition: &Value,
    path: &str,
    budget: &mut Budget,
    errors: &mut Vec<FieldError>,
) {
    let source = text(condition, "expression").trim();
    if source.is_empty() {
        errors.push(FieldError::required(format!("{path}.expression"), ""));
    } else if let Err(error) = Expression::compile(source, &VARIABLES, budget) {
        errors.push(FieldError::invalid(format!("{path}.expression"), source, error.to_string()));
    }
    check_format(condition, path, "name", names::validate_qualified_name, errors);
}

fn validate_review_versions(versions: &[Value], path: &str, errors: &mut Vec<FieldError>) {
    if versions.is_empty() {
        return errors.push(FieldError::required(path, "must specify one of v1, v1beta1"));
    }
    if versions.len() > MAX_LIST_ITEMS {
        return errors.push(FieldError::too_many(path, versions.len(), MAX_LIST_ITEMS));
    }
    for (index, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        for message in names::validate_dns_1035_label(version) {
            errors.push(FieldError::invalid(format!("{path}[{index}]"), version, message));
        }
    }
    for (index, version) in find_duplicates(versions) {
        errors.push(FieldError::invalid(
            format!("{path}[{index}]"),
            version.clone(),
            "duplicate version",
        ));
    }
    if !versions.iter().filter_map(Value::as_str).any(|name| REVIEW_VERSIONS.contains(&name)) {
        let detail = "must include at least one of v1, v1beta1";
        errors.push(FieldError::invalid(path, versions.to_vec(), detail));
    }
}

fn validate_rule(rule: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for (field, wildcard, noun) in [
        ("operations", "*", "operations"),
        ("apiGroups", "*", "API groups"),
        ("apiVersions", "*", "API versions"),
        ("resources", "*/*", "resources"),
    ] {
        let path = format!("{path}.{field}");
        let items: Vec<&str> =
            list(rule, field).iter().map(|item| item.as_str().unwrap_or("")).collect();
        if items.len() > MAX_LIST_ITEMS {
            return errors.push(FieldError::too_many(path, items.len(), MAX_LIST_ITEMS));
        }
        if items.is_empty() {
            errors.push(FieldError::required(&path, ""));
        }
        if items.len() > 1 && items.contains(&wildcard) {
            let detail = format!("if '{wildcard}' is present, must not specify other {noun}");
            errors.push(FieldError::invalid(&path, items.clone(), detail));
        }
        for (index, item) in items.iter().enumerate() {
            if field == "operations" && !OPERATIONS.contains(item) {
                errors.push(FieldError::not_supported(
                    format!("{path}[{index}]"),
                    *item,
                    &OPERATIONS,
                ));
            } else if field != "apiGroups" && item.is_empty() {
                errors.push(FieldError::required(format!("{path}[{index}]"), ""));
            }
        }
        if field == "resources" {
            check_overlaps(&items, &path, errors);
        }
    }
    check_one_of_strict(rule, path, "scope", &["*", "Cluster", "Namespaced"], errors);
}

/// Reports the resources that an earlier wildcard covers.
fn check_overlaps(resources: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    let mut earlier: BTreeSet<&str> = BTreeSet::new();
    for (index, &item) in resources.iter().enumerate() {
        let Some((resource, subresource)) = item.split_once('/') else { continue };
        for wildcard in [format!("{resource}/*"), format!("*/{subresource}")] {
            if earlier.contains(wildcard.as_str()) {
                let detail = format!("if '{wildcard}' is present, must not specify {item}");
                errors.push(FieldError::invalid(format!("{path}[{index}]"), item, detail));
            }
        }
        earlier.insert(item);
    }
    let last_plain = resources.iter().rfind(|item| !item.contains('/'));
    if resources.contains(&"*") && last_plain != Some(&"*") {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.push(FieldError::invalid(path, resources.to_vec(), detail));
    }
}
