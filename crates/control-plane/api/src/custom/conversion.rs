//! The `spec.conversion` of a definition. Errors have the paths of upstream's internal type.

use piecework_json::Value;

use crate::{
    names::validate_dns_1035_label,
    status::FieldError,
    validation::meta::fields::{check_one_of, check_required, find_duplicates, list},
    webhook::ClientConfig,
};

const CONFIG_PATH: &str = "spec.conversion.webhookClientConfig";
const VERSIONS_PATH: &str = "spec.conversion.conversionReviewVersions";
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// How objects are converted between the versions of a definition.
#[derive(Debug, Clone)]
pub enum Conversion {
    /// Only `apiVersion` changes.
    None,
    /// `review_version` is the first of `v1` and `v1beta1` in `conversionReviewVersions`.
    Webhook { client_config: ClientConfig, review_version: &'static str },
}

impl Conversion {
    /// Returns `None` only after reporting an error.
    pub(super) fn parse(source: &Value, errors: &mut Vec<FieldError>) -> Option<Self> {
        if source.is_null() {
            return Some(Conversion::None);
        }
        check_required(source, "spec.conversion", &["strategy"], errors);
        check_one_of(source, "spec.conversion", "strategy", &["None", "Webhook"], errors);
        let config = source["webhook"].get("clientConfig");
        let versions = list(&source["webhook"], "conversionReviewVersions");
        if source["strategy"] != "Webhook" {
            let detail = "should not be set when strategy is not set to Webhook";
            errors.extend(config.map(|_| FieldError::forbidden(CONFIG_PATH, detail)));
            errors.extend(versions.first().map(|_| FieldError::forbidden(VERSIONS_PATH, detail)));
            return Some(Conversion::None);
        }
        if config.is_none() {
            errors.push(FieldError::required(
                CONFIG_PATH,
                "required when strategy is set to Webhook",
            ));
        }
        let config = config.and_then(|config| ClientConfig::parse(config, CONFIG_PATH, errors));
        let review_version = select_review_version(versions, errors)?;
        Some(Conversion::Webhook { client_config: config?, review_version })
    }
}

fn select_review_version(versions: &[Value], errors: &mut Vec<FieldError>) -> Option<&'static str> {
    let item_path = |index: usize| format!("{VERSIONS_PATH}[{index}]");
    for (index, version) in find_duplicates(versions) {
        errors.push(FieldError::invalid(item_path(index), version.clone(), "duplicate version"));
    }
    let mut selected = None;
    for (index, version) in versions.iter().filter_map(Value::as_str).enumerate() {
        for detail in validate_dns_1035_label(version) {
            errors.push(FieldError::invalid(item_path(index), version, detail));
        }
        selected = selected.or(REVIEW_VERSIONS.into_iter().find(|known| *known == version));
    }
    if versions.is_empty() {
        errors.push(FieldError::required(VERSIONS_PATH, ""));
    } else if selected.is_none() {
        let detail = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.push(FieldError::invalid(VERSIONS_PATH, versions.to_vec(), detail));
    }
    selected
}
