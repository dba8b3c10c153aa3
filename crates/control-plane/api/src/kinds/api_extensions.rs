//! The registry rows of the kinds that extend the API (spec/custom-resources.md).

use std::borrow::Cow::Borrowed;

use piecework_json::Value;

use super::{
    DEFAULT_KIND, DEFAULT_STRATEGY, Kind, METRICS_KINDS, STATUS, Scope, Strategy,
    create_only_kinds, served_kinds,
};
use crate::{
    custom::{self, lifecycle},
    defaults::api_extensions as defaults,
    names, reserved,
    status::FieldError,
    strategy::api_service,
    validation, webhook,
};

const API_EXTENSION: Kind = Kind {
    scope: Scope::Cluster,
    categories: &["api-extensions"],
    unconditional_update: false,
    has_generation: true,
    ..DEFAULT_KIND
};

static WEBHOOK_STRATEGY: Strategy = Strategy {
    has_spec_changed: webhook::has_changed,
    validate: webhook::validate,
    ..DEFAULT_STRATEGY
};

pub(super) const MUTATING_WEBHOOKS: Kind = Kind {
    group: Borrowed("admissionregistration.k8s.io"),
    kind: Borrowed("MutatingWebhookConfiguration"),
    plural: Borrowed("mutatingwebhookconfigurations"),
    singular: Borrowed("mutatingwebhookconfiguration"),
    definition: "io.k8s.api.admissionregistration.v1.MutatingWebhookConfiguration",
    strategy: &Strategy { apply_defaults: webhook::apply_mutating_defaults, ..WEBHOOK_STRATEGY },
    ..API_EXTENSION
};

pub(super) const VALIDATING_WEBHOOKS: Kind = Kind {
    group: Borrowed("admissionregistration.k8s.io"),
    kind: Borrowed("ValidatingWebhookConfiguration"),
    plural: Borrowed("validatingwebhookconfigurations"),
    singular: Borrowed("validatingwebhookconfiguration"),
    definition: "io.k8s.api.admissionregistration.v1.ValidatingWebhookConfiguration",
    strategy: &Strategy { apply_defaults: webhook::apply_validating_defaults, ..WEBHOOK_STRATEGY },
    ..API_EXTENSION
};

pub(super) const DEFINITION: Kind = Kind {
    group: Borrowed(custom::GROUP),
    kind: Borrowed("CustomResourceDefinition"),
    plural: Borrowed("customresourcedefinitions"),
    singular: Borrowed("customresourcedefinition"),
    short_names: &["crd", "crds"],
    definition: "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
    subresources: &[STATUS],
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_definition,
        prepare_create: lifecycle::prepare_create,
        prepare_update: |crd, _| lifecycle::record_storage_version(crd),
        prepare_status_update: lifecycle::prepare_status_update,
        record_change_time: |crd, _, now| lifecycle::record_approval(crd, now),
        warn_on_create: custom::validation::warn,
        validate: custom::validation::validate,
        check_supported: reject_built_in_group,
        ..DEFAULT_STRATEGY
    },
    ..API_EXTENSION
};

pub(super) const API_SERVICE: Kind = Kind {
    group: Borrowed("apiregistration.k8s.io"),
    kind: Borrowed("APIService"),
    plural: Borrowed("apiservices"),
    singular: Borrowed("apiservice"),
    definition: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService",
    subresources: &[STATUS],
    has_generation: false,
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_api_service,
        prepare_create: api_service::prepare_create,
        record_change_time: |service, _, now| api_service::record_availability(service, now),
        warn_on_create: api_service::warn,
        validate_name: names::validate_path_segment,
        validate: |new, _, errors| validation::cluster::api_service::validate(new, errors),
        ..DEFAULT_STRATEGY
    },
    ..API_EXTENSION
};

/// Keeps custom resources from sharing store keys, strategies or RBAC rules with built-in ones.
fn reject_built_in_group(crd: &Value) -> Vec<FieldError> {
    let Some(group) = crd["spec"]["group"].as_str().filter(|group| group.contains('.')) else {
        return Vec::new();
    };
    let mut built_in = served_kinds().chain(create_only_kinds()).chain(&METRICS_KINDS);
    let is_reserved = [reserved::GROUP, "meta.k8s.io"].contains(&group)
        || built_in.any(|kind| kind.group == group);
    let detail = "is a built-in API group; choose a domain of your own";
    Vec::from_iter(is_reserved.then(|| FieldError::invalid("spec.group", group, detail)))
}
