//! The registry rows of the `networking.k8s.io` group.

use std::borrow::Cow::Borrowed;

use piecework_json::{Value, json};

use super::{DEFAULT_KIND, DEFAULT_STRATEGY, Kind, STATUS, Scope, Strategy};
use crate::{
    defaults::networking as defaults,
    validation::network::{ingress, network_policy},
};

const NETWORKING: Kind =
    Kind { group: Borrowed("networking.k8s.io"), has_generation: true, ..DEFAULT_KIND };

pub(super) const INGRESS: Kind = Kind {
    kind: Borrowed("Ingress"),
    plural: Borrowed("ingresses"),
    singular: Borrowed("ingress"),
    short_names: &["ing"],
    definition: "io.k8s.api.networking.v1.Ingress",
    subresources: &[STATUS],
    strategy: &Strategy {
        prepare_create: |ingress, _| ingress["status"] = json!({"loadBalancer": {}}),
        warn_on_create: |ingress| warn_no_controller(ingress, true),
        warn_on_update: warn_no_controller,
        validate: |new, _, errors| ingress::validate(new, errors),
        ..DEFAULT_STRATEGY
    },
    ..NETWORKING
};

pub(super) const INGRESS_CLASS: Kind = Kind {
    kind: Borrowed("IngressClass"),
    plural: Borrowed("ingressclasses"),
    singular: Borrowed("ingressclass"),
    scope: Scope::Cluster,
    definition: "io.k8s.api.networking.v1.IngressClass",
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_ingress_class,
        warn_on_create: |class| warn_no_controller(class, true),
        warn_on_update: warn_no_controller,
        validate: ingress::validate_class,
        ..DEFAULT_STRATEGY
    },
    ..NETWORKING
};

pub(super) const NETWORK_POLICY: Kind = Kind {
    kind: Borrowed("NetworkPolicy"),
    plural: Borrowed("networkpolicies"),
    singular: Borrowed("networkpolicy"),
    short_names: &["netpol"],
    definition: "io.k8s.api.networking.v1.NetworkPolicy",
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_network_policy,
        validate: |new, _, errors| network_policy::validate(new, errors),
        ..DEFAULT_STRATEGY
    },
    ..NETWORKING
};

fn warn_no_controller(object: &Value, spec_changed: bool) -> Vec<String> {
    let kind = object["kind"].as_str().unwrap_or_default();
    Vec::from_iter(spec_changed.then(|| {
        format!(
            "the {kind} is stored, but nothing acts on it: piecework has no ingress controller; \
             use a NodePort Service or kubectl port-forward"
        )
    }))
}
