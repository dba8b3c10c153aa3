//! The registry rows of long-running workloads, their revisions and their `scale` subresource.

use std::borrow::Cow::Borrowed;

use super::{
    DEFAULT_KIND, DEFAULT_STRATEGY, Kind, Propagation, SCALE_SUBRESOURCE, STATUS, Strategy,
};
use crate::{
    defaults::workloads as defaults,
    meta, names,
    strategy::{self, warnings},
    supported,
    validation::workloads::{self, controller_revision, deployment, replica_set, stateful_set},
};

const WORKLOAD: Kind = Kind {
    group: Borrowed("apps"),
    categories: &["all"],
    subresources: &[SCALE_SUBRESOURCE, STATUS],
    has_generation: true,
    ..DEFAULT_KIND
};

static WORKLOAD_STRATEGY: Strategy = Strategy {
    warn_on_create: warnings::check_workload,
    warn_on_update: warnings::check_workload_update,
    validate_status: workloads::validate_status,
    check_supported: supported::check_workload,
    ..DEFAULT_STRATEGY
};

pub(super) const REPLICATION_CONTROLLER: Kind = Kind {
    group: Borrowed(""),
    kind: Borrowed("ReplicationController"),
    plural: Borrowed("replicationcontrollers"),
    singular: Borrowed("replicationcontroller"),
    short_names: &["rc"],
    definition: "io.k8s.api.core.v1.ReplicationController",
    default_propagation: Propagation::Orphan,
    field_labels: &[("status.replicas", "/status/replicas")],
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_replication_controller,
        prepare_create: strategy::workloads::prepare_replica_set,
        validate: |new, _, errors| replica_set::validate_replication_controller(new, errors),
        ..WORKLOAD_STRATEGY
    },
    ..WORKLOAD
};

pub(super) const CONTROLLER_REVISION: Kind = Kind {
    group: Borrowed("apps"),
    kind: Borrowed("ControllerRevision"),
    plural: Borrowed("controllerrevisions"),
    singular: Borrowed("controllerrevision"),
    definition: "io.k8s.api.apps.v1.ControllerRevision",
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_controller_revision,
        validate: controller_revision::validate,
        ..DEFAULT_STRATEGY
    },
    ..DEFAULT_KIND
};

pub(super) const DEPLOYMENT: Kind = Kind {
    kind: Borrowed("Deployment"),
    plural: Borrowed("deployments"),
    singular: Borrowed("deployment"),
    short_names: &["deploy"],
    definition: "io.k8s.api.apps.v1.Deployment",
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_deployment,
        prepare_create: strategy::clear_status,
        prepare_status_update: strategy::workloads::keep_labels,
        // Annotations are desired state, because the controller copies them to ReplicaSets.
        has_spec_changed: |new, old| {
            new["spec"] != old["spec"] || meta::annotations(new) != meta::annotations(old)
        },
        validate: deployment::validate,
        ..WORKLOAD_STRATEGY
    },
    ..WORKLOAD
};

pub(super) const REPLICA_SET: Kind = Kind {
    kind: Borrowed("ReplicaSet"),
    plural: Borrowed("replicasets"),
    singular: Borrowed("replicaset"),
    short_names: &["rs"],
    definition: "io.k8s.api.apps.v1.ReplicaSet",
    field_labels: &[("status.replicas", "/status/replicas")],
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_replica_set,
        prepare_create: strategy::workloads::prepare_replica_set,
        validate: replica_set::validate,
        ..WORKLOAD_STRATEGY
    },
    ..WORKLOAD
};

pub(super) const STATEFUL_SET: Kind = Kind {
    kind: Borrowed("StatefulSet"),
    plural: Borrowed("statefulsets"),
    singular: Borrowed("statefulset"),
    short_names: &["sts"],
    definition: "io.k8s.api.apps.v1.StatefulSet",
    strategy: &Strategy {
        apply_defaults: defaults::apply_to_stateful_set,
        prepare_create: strategy::workloads::prepare_stateful_set,
        validate_name: names::validate_dns_label,
        validate: stateful_set::validate,
        check_supported: supported::check_stateful_set,
        ..WORKLOAD_STRATEGY
    },
    ..WORKLOAD
};

/// The body of the `scale` subresources. It is never stored; see [`crate::workload::to_scale`].
pub static SCALE: Kind = Kind {
    group: Borrowed("autoscaling"),
    kind: Borrowed("Scale"),
    plural: Borrowed("scales"),
    singular: Borrowed("scale"),
    definition: "io.k8s.api.autoscaling.v1.Scale",
    verbs: STATUS.verbs,
    strategy: &Strategy {
        validate: |new, _, errors| workloads::validate_replicas(&new["spec"], errors),
        ..DEFAULT_STRATEGY
    },
    ..DEFAULT_KIND
};
