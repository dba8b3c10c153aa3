//! Read-only kinds whose lists are always empty.

use super::{DEFAULT_KIND, Kind, Scope};

/// Verbs of a read-only kind.
const READ_VERBS: &[&str] = &["get", "list", "watch"];

const READ_ONLY: Kind = Kind { verbs: READ_VERBS, ..DEFAULT_KIND };
const APPS: Kind = Kind { group: "apps", ..READ_ONLY };
const STORAGE: Kind = Kind { group: "storage.k8s.io", ..READ_ONLY };
const RESOURCE: Kind = Kind { group: "resource.k8s.io", ..READ_ONLY };

/// Kinds that clients assume exist, for example in `kubectl apply --prune`, `cluster-info dump` and
/// custom resource lookups. Their lists are empty and creates are rejected.
pub(super) static EMPTY_KINDS: &[Kind] = &[
    Kind {
        kind: "ReplicationController",
        plural: "replicationcontrollers",
        singular: "replicationcontroller",
        short_names: &["rc"],
        definition: "io.k8s.api.core.v1.ReplicationController",
        field_labels: &[("status.replicas", "/status/replicas")],
        ..READ_ONLY
    },
    Kind {
        kind: "DaemonSet",
        plural: "daemonsets",
        singular: "daemonset",
        short_names: &["ds"],
        definition: "io.k8s.api.apps.v1.DaemonSet",
        ..APPS
    },
    Kind {
        kind: "Deployment",
        plural: "deployments",
        singular: "deployment",
        short_names: &["deploy"],
        definition: "io.k8s.api.apps.v1.Deployment",
        ..APPS
    },
    Kind {
        kind: "ReplicaSet",
        plural: "replicasets",
        singular: "replicaset",
        short_names: &["rs"],
        definition: "io.k8s.api.apps.v1.ReplicaSet",
        field_labels: &[("status.replicas", "/status/replicas")],
        ..APPS
    },
    Kind {
        kind: "StatefulSet",
        plural: "statefulsets",
        singular: "statefulset",
        short_names: &["sts"],
        definition: "io.k8s.api.apps.v1.StatefulSet",
        ..APPS
    },
    Kind {
        group: "networking.k8s.io",
        kind: "Ingress",
        plural: "ingresses",
        singular: "ingress",
        short_names: &["ing"],
        definition: "io.k8s.api.networking.v1.Ingress",
        ..READ_ONLY
    },
    Kind {
        group: "apiextensions.k8s.io",
        kind: "CustomResourceDefinition",
        plural: "customresourcedefinitions",
        singular: "customresourcedefinition",
        short_names: &["crd", "crds"],
        scope: Scope::Cluster,
        definition: "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
        ..READ_ONLY
    },
    // kube-scheduler schedules nothing until it has listed all of the following.
    Kind {
        kind: "CSIDriver",
        plural: "csidrivers",
        singular: "csidriver",
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.CSIDriver",
        ..STORAGE
    },
    Kind {
        kind: "CSINode",
        plural: "csinodes",
        singular: "csinode",
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.CSINode",
        ..STORAGE
    },
    Kind {
        kind: "CSIStorageCapacity",
        plural: "csistoragecapacities",
        singular: "csistoragecapacity",
        definition: "io.k8s.api.storage.v1.CSIStorageCapacity",
        ..STORAGE
    },
    Kind {
        kind: "VolumeAttachment",
        plural: "volumeattachments",
        singular: "volumeattachment",
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.VolumeAttachment",
        ..STORAGE
    },
    Kind {
        kind: "DeviceClass",
        plural: "deviceclasses",
        singular: "deviceclass",
        scope: Scope::Cluster,
        definition: "io.k8s.api.resource.v1.DeviceClass",
        ..RESOURCE
    },
    Kind {
        kind: "ResourceClaim",
        plural: "resourceclaims",
        singular: "resourceclaim",
        definition: "io.k8s.api.resource.v1.ResourceClaim",
        ..RESOURCE
    },
    Kind {
        kind: "ResourceSlice",
        plural: "resourceslices",
        singular: "resourceslice",
        scope: Scope::Cluster,
        definition: "io.k8s.api.resource.v1.ResourceSlice",
        field_labels: &[("spec.driver", "/spec/driver"), ("spec.nodeName", "/spec/nodeName")],
        ..RESOURCE
    },
];
