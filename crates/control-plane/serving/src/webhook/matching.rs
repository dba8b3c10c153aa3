//! One parsed webhook, and the requests that it matches.

use std::time::Duration;

use piecework_api::{
    expression::{Budget, CompileError, Expression},
    meta,
    selector::LabelSelector,
    validation::fields::{list, text},
    webhook::{ClientConfig, MAX_COMPILE_COST, REVIEW_VERSIONS, VARIABLES},
};
use piecework_json::Value;
use serde::Deserialize;

use super::{AdmissionRequest, GroupVersion};

/// The stage of admission in which a webhook is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Mutating,
    Validating,
}

/// One entry of a configuration's `webhooks`.
#[derive(Debug)]
pub struct Webhook {
    pub name: String,
    /// The name of its configuration.
    pub configuration: String,
    pub phase: Phase,
    pub client_config: ClientConfig,
    pub timeout: Duration,
    /// `failurePolicy` is `Ignore`.
    pub fails_open: bool,
    /// `reinvocationPolicy` is `IfNeeded`.
    pub may_be_reinvoked: bool,
    pub namespace_selector: LabelSelector,
    /// The `apiVersion` of its reviews.
    pub(super) review_version: String,
    object_selector: LabelSelector,
    matches_equivalent: bool,
    rules: Vec<ResourceRule>,
    /// Each source with its program. One that another release stored may not compile.
    conditions: Vec<(String, Result<Expression, CompileError>)>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ResourceRule {
    operations: Vec<String>,
    api_groups: Vec<String>,
    api_versions: Vec<String>,
    resources: Vec<String>,
    scope: String,
}

impl ResourceRule {
    fn matches(&self, request: &AdmissionRequest<'_>, target: &GroupVersion) -> bool {
        let covers = |pattern: &str, value: &str| pattern == "*" || pattern == value;
        let lists = |list: &[String], value: &str| list.iter().any(|item| covers(item, value));
        lists(&self.api_groups, &target.group)
            && lists(&self.api_versions, &target.version)
            && lists(&self.operations, request.operation.as_str())
            && covers(
                &self.scope,
                if request.kind.is_namespaced() { "Namespaced" } else { "Cluster" },
            )
            && self.resources.iter().any(|item| {
                let (resource, subresource) = item.split_once('/').unwrap_or((item.as_str(), ""));
                covers(resource, &request.kind.plural) && covers(subresource, request.subresource)
            })
    }
}

/// A match condition that cannot be evaluated.
#[derive(Debug, thiserror::Error)]
#[error("expression '{expression}' resulted in error: {reason}")]
pub struct ConditionError {
    expression: String,
    reason: String,
}

impl Webhook {
    /// Returns the webhooks of a defaulted and valid configuration, in order.
    pub fn parse_all(configuration: &Value, phase: Phase) -> Vec<Self> {
        let webhooks = list(configuration, "webhooks").iter();
        let mut budget = Budget::new(MAX_COMPILE_COST);
        webhooks
            .filter_map(|webhook| {
                Self::parse(webhook, meta::name(configuration), phase, &mut budget)
            })
            .collect()
    }

    fn parse(
        webhook: &Value,
        configuration: &str,
        phase: Phase,
        budget: &mut Budget,
    ) -> Option<Self> {
        let mut versions =
            list(webhook, "admissionReviewVersions").iter().filter_map(Value::as_str);
        let version = versions.find(|version| REVIEW_VERSIONS.contains(version))?;
        let conditions = list(webhook, "matchConditions").iter().map(|condition| {
            let source = text(condition, "expression").trim();
            (source.to_owned(), Expression::compile(source, &VARIABLES, budget))
        });
        Some(Webhook {
            name: text(webhook, "name").to_owned(),
            configuration: configuration.to_owned(),
            phase,
            client_config: ClientConfig::parse(&webhook["clientConfig"], "", &mut Vec::new())?,
            timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64()?),
            fails_open: webhook["failurePolicy"] == "Ignore",
            may_be_reinvoked: webhook["reinvocationPolicy"] == "IfNeeded",
            namespace_selector: LabelSelector::from_object(&webhook["namespaceSelector"]).ok()?,
            review_version: format!("admission.k8s.io/{version}"),
            object_selector: LabelSelector::from_object(&webhook["objectSelector"]).ok()?,
            matches_equivalent: webhook["matchPolicy"] == "Equivalent",
            rules: piecework_json::from_value(&webhook["rules"]).unwrap_or_default(),
            conditions: conditions.collect(),
        })
    }

    /// Returns the version in which the rules ask for `request`, if they do. `versions` are those
    /// that serve its objects, starting with the requested one.
    pub fn match_rules<'a>(
        &self,
        request: &AdmissionRequest<'_>,
        versions: &'a [GroupVersion],
    ) -> Option<&'a GroupVersion> {
        let find = |versions: &'a [GroupVersion]| {
            let mut rules = self.rules.iter();
            rules.find_map(|rule| versions.iter().find(|version| rule.matches(request, version)))
        };
        let (requested, others) = versions.split_at_checked(1)?;
        find(requested).or_else(|| find(others).filter(|_| self.matches_equivalent))
    }

    /// Returns whether `objectSelector` matches either object. An absent one is null.
    pub fn selects_object(&self, object: &Value, old: &Value) -> bool {
        let matches = |object: &Value| {
            object["metadata"].is_object() && self.object_selector.matches(meta::labels(object))
        };
        self.object_selector.is_empty() || matches(object) || matches(old)
    }

    /// Returns whether [`Self::check_conditions`] has anything to evaluate.
    pub fn has_conditions(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Returns whether all `matchConditions` hold for an AdmissionReview.
    ///
    /// # Errors
    ///
    /// Describes the first condition that failed to evaluate, unless another one is false.
    pub fn check_conditions(&self, review: &Value) -> Result<bool, ConditionError> {
        let request = &review["request"];
        let [object, old] = ["object", "oldObject"].map(|name| (name, &request[name]));
        let mut budget = Budget::default();
        let mut outcome = Ok(true);
        for (source, expression) in &self.conditions {
            let result = expression.as_ref().map_err(ToString::to_string).and_then(|expression| {
                let result = expression.evaluate(&[object, old, ("request", request)], &mut budget);
                result.map_err(|error| error.to_string())
            });
            match result {
                Ok(false) => return Ok(false),
                Err(reason) if outcome.is_ok() => {
                    outcome = Err(ConditionError { expression: source.clone(), reason });
                }
                _ => {}
            }
        }
        outcome
    }
}
