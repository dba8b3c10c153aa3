//! The hooks through which a kind customizes generic request handling.

use std::collections::BTreeMap;

use jiff::Timestamp;
use piecework_json::Value;

use crate::{names, quantity::Quantity, status::FieldError};

/// The behaviour specific to one kind. Generic code calls these hooks instead of comparing names.
#[derive(Debug, Clone, Copy)]
pub struct Strategy {
    /// Fills in default values. Must be idempotent.
    pub(crate) apply_defaults: fn(object: &mut Value),
    /// Lets updates skip defaulting when neither `spec` nor the labels changed.
    pub(crate) defaults_only_spec_and_labels: bool,
    /// Sets the server-owned fields of a new object, including its initial status.
    pub(crate) prepare_create: fn(object: &mut Value, now: Timestamp),
    /// Carries server-owned fields over on an update of the main resource.
    pub(crate) prepare_update: fn(new: &mut Value, old: &Value),
    /// Normalizes a write to `/status`.
    pub(crate) prepare_status_update: fn(new: &mut Value, old: &Value),
    /// Maintains server-owned timestamps on updates of the main resource and of `/status`.
    pub(crate) record_change_time: fn(new: &mut Value, old: &Value, now: Timestamp),
    /// Maintains server-owned timestamps on updates of `/status` only.
    pub(crate) record_status_time: fn(new: &mut Value, old: &Value, now: Timestamp),
    /// Returns true if the desired state changed, which increments `metadata.generation`.
    pub(crate) has_spec_changed: fn(new: &Value, old: &Value) -> bool,
    /// Returns the `Warning` headers for a new object.
    pub(crate) warn_on_create: fn(object: &Value) -> Vec<String>,
    /// Returns the `Warning` headers for an updated object.
    pub(crate) warn_on_update: fn(object: &Value, generation_changed: bool) -> Vec<String>,
    /// Returns the reasons why an object name is invalid.
    pub(crate) validate_name: fn(name: &str) -> Vec<String>,
    /// Validates a create (`old` is `None`) or an update, after the generic metadata checks.
    pub(crate) validate: fn(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>),
    /// Validates a write to `/status`.
    pub(crate) validate_status: fn(new: &Value, old: &Value, errors: &mut Vec<FieldError>),
    /// Returns an error for each valid field that piecework does not implement.
    pub(crate) check_supported: fn(object: &Value) -> Vec<FieldError>,
    /// Returns true if `managedFields` is recorded before the first server-side apply (ADR 0012).
    pub tracks_fields_on_create: fn(object: &Value) -> bool,
    /// Selects the upstream message for unknown field labels that includes the kind name.
    pub(crate) names_kind_in_selector_errors: bool,
    /// Checks the object against one entry of a LimitRange's `spec.limits`.
    pub(crate) check_limit_range: fn(limit: &Value, object: &Value, violations: &mut Vec<String>),
    /// ResourceQuota accounting beyond the object count.
    pub(crate) quota: QuotaEvaluator,
}

/// The strategy of kinds without rules of their own, and the base that all other kinds override.
pub(crate) static DEFAULT_STRATEGY: Strategy = Strategy {
    apply_defaults: |_| {},
    defaults_only_spec_and_labels: false,
    prepare_create: |_, _| {},
    prepare_update: |_, _| {},
    prepare_status_update: |_, _| {},
    record_change_time: |_, _, _| {},
    record_status_time: |_, _, _| {},
    has_spec_changed: |new, old| new["spec"] != old["spec"],
    warn_on_create: |_| Vec::new(),
    warn_on_update: |_, _| Vec::new(),
    validate_name: names::validate_dns_subdomain,
    validate: |_, _, _| {},
    validate_status: |_, _, _| {},
    check_supported: |_| Vec::new(),
    tracks_fields_on_create: |_| true,
    names_kind_in_selector_errors: false,
    check_limit_range: |_, _, _| {},
    quota: QuotaEvaluator { add_usage: |_, _| {}, is_measured: |_| false, has_pod_scopes: false },
};

/// Measures objects of one kind for ResourceQuotas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuotaEvaluator {
    /// Adds the resources that the object consumes, keyed by quota resource name.
    pub add_usage: fn(object: &Value, usage: &mut BTreeMap<String, Quantity>),
    /// Returns true if `add_usage` may report this resource.
    pub is_measured: fn(resource: &str) -> bool,
    /// Enables quota scopes and the check that containers specify the limited resources.
    pub has_pod_scopes: bool,
}
