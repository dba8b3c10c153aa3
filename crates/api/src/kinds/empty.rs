//! Read-only kinds whose lists are always empty.

use super::{DEFAULT_KIND, Kind, Scope};

/// Verbs of a read-only kind.
const READ_VERBS: &[&str] = &["get", "list", "watch"];

const READ_ONLY: Kind = Kind { verbs: READ_VERBS, ..DEFAULT_KIND };
const APPS: Kind = Kind { group: "apps", ..READ_ONLY };
const CLUSTER: Kind = Kind { scope: Scope::Cluster, ..READ_ONLY };
const ADMISSION: Kind = Kind { group: "admissionregistration.k8s.io", ..CLUSTER };
const FLOW_CONTROL: Kind = Kind { group: "flowcontrol.apiserver.k8s.io", ..CLUSTER };
const STORAGE: Kind = Kind { group: "storage.k8s.io", ..READ_ONLY };
const RESOURCE: Kind = Kind { group: "resource.k8s.io", ..READ_ONLY };

/// Kinds that clients assume exist, for example in `kubectl apply --prune`, `cluster-info dump` and
/// custom resource lookups. Their lists are empty and creates are rejected.
pub(super) static EMPTY_KINDS: &[Kind] = &[
    Kind {
        kind: "DaemonSet",
        plural: "daemonsets",
        singular: "daemonset",
        short_names: &["ds"],
        definition: "io.k8s.api.apps.v1.DaemonSet",
        ..APPS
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
    // For a kind that discovery omits, kubectl and Helm would advise installing its CRD.
    Kind {
        kind: "MutatingAdmissionPolicy",
        plural: "mutatingadmissionpolicies",
        singular: "mutatingadmissionpolicy",
        definition: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicy",
        ..ADMISSION
    },
    Kind {
        kind: "MutatingAdmissionPolicyBinding",
        plural: "mutatingadmissionpolicybindings",
        singular: "mutatingadmissionpolicybinding",
        definition: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicyBinding",
        ..ADMISSION
    },
    Kind {
        kind: "MutatingWebhookConfiguration",
        plural: "mutatingwebhookconfigurations",
        singular: "mutatingwebhookconfiguration",
        definition: "io.k8s.api.admissionregistration.v1.MutatingWebhookConfiguration",
        ..ADMISSION
    },
    Kind {
        kind: "ValidatingAdmissionPolicy",
        plural: "validatingadmissionpolicies",
        singular: "validatingadmissionpolicy",
        definition: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicy",
        ..ADMISSION
    },
    Kind {
        kind: "ValidatingAdmissionPolicyBinding",
        plural: "validatingadmissionpolicybindings",
        singular: "validatingadmissionpolicybinding",
        definition: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBinding",
        ..ADMISSION
    },
    Kind {
        kind: "ValidatingWebhookConfiguration",
        plural: "validatingwebhookconfigurations",
        singular: "validatingwebhookconfiguration",
        definition: "io.k8s.api.admissionregistration.v1.ValidatingWebhookConfiguration",
        ..ADMISSION
    },
    Kind {
        group: "apiregistration.k8s.io",
        kind: "APIService",
        plural: "apiservices",
        singular: "apiservice",
        definition: "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIService",
        ..CLUSTER
    },
    Kind {
        kind: "FlowSchema",
        plural: "flowschemas",
        singular: "flowschema",
        definition: "io.k8s.api.flowcontrol.v1.FlowSchema",
        ..FLOW_CONTROL
    },
    Kind {
        kind: "PriorityLevelConfiguration",
        plural: "prioritylevelconfigurations",
        singular: "prioritylevelconfiguration",
        definition: "io.k8s.api.flowcontrol.v1.PriorityLevelConfiguration",
        ..FLOW_CONTROL
    },
    Kind {
        kind: "ResourceClaimTemplate",
        plural: "resourceclaimtemplates",
        singular: "resourceclaimtemplate",
        definition: "io.k8s.api.resource.v1.ResourceClaimTemplate",
        ..RESOURCE
    },
    Kind {
        group: "storage.k8s.io",
        kind: "VolumeAttributesClass",
        plural: "volumeattributesclasses",
        singular: "volumeattributesclass",
        definition: "io.k8s.api.storage.v1.VolumeAttributesClass",
        ..CLUSTER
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
