//! The hooks through which a kind customizes generic request handling.

use std::collections::BTreeMap;

use jiff::Timestamp;
use piecework_json::{Value, json};

use crate::{meta, names, quantity::Quantity, status::FieldError};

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
    pub(crate) tracks_fields_on_create: fn(object: &Value) -> bool,
    /// Selects the upstream message for unknown field labels that includes the kind name.
    pub(crate) names_kind_in_selector_errors: bool,
    /// Checks the object against one entry of a LimitRange's `spec.limits`.
    pub(crate) check_limit_range: fn(limit: &Value, object: &Value, violations: &mut Vec<String>),
    /// ResourceQuota accounting beyond the object count.
    pub(crate) quota: QuotaEvaluator,
    /// Table output for `kubectl get`.
    pub(crate) printer: Printer,
}

/// The strategy of kinds that are never stored, and the base that all other kinds override.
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
    printer: Printer::new(&[NAME_COLUMN, CREATED_AT_COLUMN], |object, _| {
        vec![json!(meta::name(object)), object["metadata"]["creationTimestamp"].clone()]
    }),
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

/// A table column: name, OpenAPI type, shown only with `-o wide`, and description.
///
/// A description of the form `DEFINITION#FIELD` refers to that field's schema description.
pub(crate) type Column = (&'static str, &'static str, bool, &'static str);

pub(crate) const NAME_COLUMN: Column =
    ("Name", "string", false, "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta#name");
const CREATED_AT_COLUMN: Column = (
    "Created At",
    "date",
    false,
    "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta#creationTimestamp",
);

/// Renders objects of one kind as table rows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    pub columns: &'static [Column],
    /// Returns one cell per column.
    pub cells: fn(object: &Value, now: Timestamp) -> Vec<Value>,
    /// Returns the row's `conditions`, if any.
    pub conditions: fn(object: &Value) -> Option<Value>,
}

impl Printer {
    /// Creates a printer whose rows have no conditions.
    pub const fn new(
        columns: &'static [Column],
        cells: fn(&Value, Timestamp) -> Vec<Value>,
    ) -> Self {
        Self { columns, cells, conditions: |_| None }
    }
}
