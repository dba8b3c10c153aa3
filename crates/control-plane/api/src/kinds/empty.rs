//! Read-only kinds whose lists are always empty.

use std::borrow::Cow::Borrowed;

use super::{DEFAULT_KIND, Kind, Scope};

/// Verbs of a read-only kind.
const READ_VERBS: &[&str] = &["get", "list", "watch"];

const READ_ONLY: Kind = Kind { verbs: READ_VERBS, ..DEFAULT_KIND };
const APPS: Kind = Kind { group: Borrowed("apps"), ..READ_ONLY };
const CLUSTER: Kind = Kind { scope: Scope::Cluster, ..READ_ONLY };
const ADMISSION: Kind = Kind { group: Borrowed("admissionregistration.k8s.io"), ..CLUSTER };
const FLOW_CONTROL: Kind = Kind { group: Borrowed("flowcontrol.apiserver.k8s.io"), ..CLUSTER };
const STORAGE: Kind = Kind { group: Borrowed("storage.k8s.io"), ..READ_ONLY };
const RESOURCE: Kind = Kind { group: Borrowed("resource.k8s.io"), ..READ_ONLY };

/// Kinds that clients assume exist, for example in `kubectl apply --prune` and
/// `cluster-info dump`. Their lists are empty and creates are rejected.
pub(super) static EMPTY_KINDS: &[Kind] = &[
    Kind {
        kind: Borrowed("DaemonSet"),
        plural: Borrowed("daemonsets"),
        singular: Borrowed("daemonset"),
        short_names: &["ds"],
        definition: "io.k8s.api.apps.v1.DaemonSet",
        ..APPS
    },
    // For a kind that discovery omits, kubectl and Helm would advise installing its CRD.
    Kind {
        kind: Borrowed("MutatingAdmissionPolicy"),
        plural: Borrowed("mutatingadmissionpolicies"),
        singular: Borrowed("mutatingadmissionpolicy"),
        definition: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicy",
        ..ADMISSION
    },
    Kind {
        kind: Borrowed("MutatingAdmissionPolicyBinding"),
        plural: Borrowed("mutatingadmissionpolicybindings"),
        singular: Borrowed("mutatingadmissionpolicybinding"),
        definition: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicyBinding",
        ..ADMISSION
    },
    Kind {
        kind: Borrowed("ValidatingAdmissionPolicy"),
        plural: Borrowed("validatingadmissionpolicies"),
        singular: Borrowed("validatingadmissionpolicy"),
        definition: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicy",
        ..ADMISSION
    },
    Kind {
        kind: Borrowed("ValidatingAdmissionPolicyBinding"),
        plural: Borrowed("validatingadmissionpolicybindings"),
        singular: Borrowed("validatingadmissionpolicybinding"),
        definition: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBinding",
        ..ADMISSION
    },
    Kind {
        kind: Borrowed("FlowSchema"),
        plural: Borrowed("flowschemas"),
        singular: Borrowed("flowschema"),
        definition: "io.k8s.api.flowcontrol.v1.FlowSchema",
        ..FLOW_CONTROL
    },
    Kind {
        kind: Borrowed("PriorityLevelConfiguration"),
        plural: Borrowed("prioritylevelconfigurations"),
        singular: Borrowed("prioritylevelconfiguration"),
        definition: "io.k8s.api.flowcontrol.v1.PriorityLevelConfiguration",
        ..FLOW_CONTROL
    },
    Kind {
        kind: Borrowed("ResourceClaimTemplate"),
        plural: Borrowed("resourceclaimtemplates"),
        singular: Borrowed("resourceclaimtemplate"),
        definition: "io.k8s.api.resource.v1.ResourceClaimTemplate",
        ..RESOURCE
    },
    Kind {
        group: Borrowed("storage.k8s.io"),
        kind: Borrowed("VolumeAttributesClass"),
        plural: Borrowed("volumeattributesclasses"),
        singular: Borrowed("volumeattributesclass"),
        definition: "io.k8s.api.storage.v1.VolumeAttributesClass",
        ..CLUSTER
    },
    // kube-scheduler schedules nothing until it has listed all of the following.
    Kind {
        kind: Borrowed("CSIDriver"),
        plural: Borrowed("csidrivers"),
        singular: Borrowed("csidriver"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.CSIDriver",
        ..STORAGE
    },
    Kind {
        kind: Borrowed("CSINode"),
        plural: Borrowed("csinodes"),
        singular: Borrowed("csinode"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.CSINode",
        ..STORAGE
    },
    Kind {
        kind: Borrowed("CSIStorageCapacity"),
        plural: Borrowed("csistoragecapacities"),
        singular: Borrowed("csistoragecapacity"),
        definition: "io.k8s.api.storage.v1.CSIStorageCapacity",
        ..STORAGE
    },
    Kind {
        kind: Borrowed("VolumeAttachment"),
        plural: Borrowed("volumeattachments"),
        singular: Borrowed("volumeattachment"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.VolumeAttachment",
        ..STORAGE
    },
    Kind {
        kind: Borrowed("DeviceClass"),
        plural: Borrowed("deviceclasses"),
        singular: Borrowed("deviceclass"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.resource.v1.DeviceClass",
        ..RESOURCE
    },
    Kind {
        kind: Borrowed("ResourceClaim"),
        plural: Borrowed("resourceclaims"),
        singular: Borrowed("resourceclaim"),
        definition: "io.k8s.api.resource.v1.ResourceClaim",
        ..RESOURCE
    },
    Kind {
        kind: Borrowed("ResourceSlice"),
        plural: Borrowed("resourceslices"),
        singular: Borrowed("resourceslice"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.resource.v1.ResourceSlice",
        field_labels: &[("spec.driver", "/spec/driver"), ("spec.nodeName", "/spec/nodeName")],
        ..RESOURCE
    },
];
