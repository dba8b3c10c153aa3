//! Kinds whose lists are always empty.
//!
//! In: nothing. Out: rows of the registry. Never: a verb that writes.

use super::{Kind, PLAIN, Scope};

/// Of a kind that nobody can make objects of.
const READ_VERBS: &[&str] = &["get", "list", "watch"];

const NEVER_MADE: Kind = Kind { verbs: READ_VERBS, ..PLAIN };
const APPS: Kind = Kind { group: "apps", ..NEVER_MADE };
const STORAGE: Kind = Kind { group: "storage.k8s.io", ..NEVER_MADE };
const RESOURCE: Kind = Kind { group: "resource.k8s.io", ..NEVER_MADE };

/// Kinds that clients take for granted and list beside Jobs (`kubectl apply --prune`, `cluster-info dump`, `create` of what might be a
/// custom resource). There are none of them, and there cannot be: their lists are empty, and creating one is refused.
pub(super) static EMPTY_KINDS: &[Kind] = &[
    Kind {
        kind: "ReplicationController",
        plural: "replicationcontrollers",
        singular: "replicationcontroller",
        short_names: &["rc"],
        definition: "io.k8s.api.core.v1.ReplicationController",
        field_labels: &[("status.replicas", "/status/replicas")],
        ..NEVER_MADE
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
        ..NEVER_MADE
    },
    Kind {
        group: "apiextensions.k8s.io",
        kind: "CustomResourceDefinition",
        plural: "customresourcedefinitions",
        singular: "customresourcedefinition",
        short_names: &["crd", "crds"],
        scope: Scope::Cluster,
        definition: "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition",
        ..NEVER_MADE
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
