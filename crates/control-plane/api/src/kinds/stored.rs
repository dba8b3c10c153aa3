//! The registry rows of stored kinds, in discovery order (core first).

use std::borrow::Cow::Borrowed;

use super::{
    DEFAULT_KIND, DEFAULT_STRATEGY, Kind, Propagation, STATUS, Scope, Strategy, Subresource,
    api_extensions, autoscaling, networking, workloads,
};
use crate::{
    admission::{limit_range, quota},
    defaults, meta, names,
    strategy::{self, warnings},
    supported,
    validation::{
        batch,
        cluster::{certificate_signing_request, event, lease, namespace, node},
        config,
        network::{endpoints, service},
        pod,
        policy::{disruption, limits, priority_class, runtime_class},
        rbac, storage,
    },
};

/// Verbs of the `proxy` subresources.
const PROXY_VERBS: &[&str] = &["create", "delete", "get", "patch", "update"];

const RBAC: Kind =
    Kind { group: Borrowed("rbac.authorization.k8s.io"), create_on_update: true, ..DEFAULT_KIND };

/// The stored kinds. Their field labels follow spec/api.md 6.5.
pub(super) static KINDS: &[Kind] = &[
    Kind {
        kind: Borrowed("ConfigMap"),
        plural: Borrowed("configmaps"),
        singular: Borrowed("configmap"),
        short_names: &["cm"],
        definition: "io.k8s.api.core.v1.ConfigMap",
        strategy: &Strategy { validate: config::validate_config_map, ..DEFAULT_STRATEGY },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Endpoints"),
        plural: Borrowed("endpoints"),
        singular: Borrowed("endpoints"),
        short_names: &["ep"],
        definition: "io.k8s.api.core.v1.Endpoints",
        create_on_update: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_endpoints,
            validate: |new, _, errors| endpoints::validate_endpoints(new, errors),
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Event"),
        plural: Borrowed("events"),
        singular: Borrowed("event"),
        short_names: &["ev"],
        definition: "io.k8s.api.core.v1.Event",
        create_on_update: true,
        field_labels: &[
            ("involvedObject.kind", "/involvedObject/kind"),
            ("involvedObject.namespace", "/involvedObject/namespace"),
            ("involvedObject.name", "/involvedObject/name"),
            ("involvedObject.uid", "/involvedObject/uid"),
            ("involvedObject.apiVersion", "/involvedObject/apiVersion"),
            ("involvedObject.resourceVersion", "/involvedObject/resourceVersion"),
            ("involvedObject.fieldPath", "/involvedObject/fieldPath"),
            ("reason", "/reason"),
            ("reportingComponent", "/reportingComponent"),
            ("source", "/source/component"),
            ("type", "/type"),
        ],
        strategy: &Strategy {
            prepare_create: |event, _| strategy::cluster::fill_event_fields(event),
            prepare_update: |event, _| strategy::cluster::fill_event_fields(event),
            // Events are named after their object, which may be a role such as `system:node`.
            validate_name: names::validate_path_segment,
            validate: |new, _, errors| event::validate_core(new, errors),
            tracks_fields_on_create: |_| false,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("LimitRange"),
        plural: Borrowed("limitranges"),
        singular: Borrowed("limitrange"),
        short_names: &["limits"],
        definition: "io.k8s.api.core.v1.LimitRange",
        create_on_update: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_limit_range,
            validate: |new, _, errors| limits::validate_limit_range(new, errors),
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Namespace"),
        plural: Borrowed("namespaces"),
        singular: Borrowed("namespace"),
        short_names: &["ns"],
        scope: Scope::Cluster,
        definition: "io.k8s.api.core.v1.Namespace",
        subresources: &[
            STATUS,
            Subresource { name: "finalize", verbs: &["update"], response_kind: None },
        ],
        delete_returns_object: true,
        field_labels: &[("status.phase", "/status/phase")],
        verbs: &["create", "delete", "get", "list", "patch", "update", "watch"],
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_namespace,
            prepare_create: strategy::cluster::prepare_namespace,
            prepare_update: strategy::keep_spec,
            validate_name: names::validate_dns_label,
            validate: namespace::validate,
            validate_status: namespace::validate_status,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Node"),
        plural: Borrowed("nodes"),
        singular: Borrowed("node"),
        short_names: &["no"],
        scope: Scope::Cluster,
        definition: "io.k8s.api.core.v1.Node",
        subresources: &[
            STATUS,
            Subresource {
                name: "proxy",
                verbs: PROXY_VERBS,
                response_kind: Some(("", "v1", "NodeProxyOptions")),
            },
        ],
        field_labels: &[("spec.unschedulable", "/spec/unschedulable")],
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_node,
            validate: node::validate,
            validate_status: |new, old, errors| node::validate(new, Some(old), errors),
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("PersistentVolumeClaim"),
        plural: Borrowed("persistentvolumeclaims"),
        singular: Borrowed("persistentvolumeclaim"),
        short_names: &["pvc"],
        definition: "io.k8s.api.core.v1.PersistentVolumeClaim",
        subresources: &[STATUS],
        delete_returns_object: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_claim,
            prepare_create: strategy::storage::prepare_claim,
            warn_on_create: warnings::check_claim,
            warn_on_update: |claim, _| warnings::check_claim(claim),
            validate: storage::validate_claim,
            validate_status: storage::validate_class_unchanged,
            check_supported: supported::check_claim,
            check_limit_range: limit_range::check_claim,
            quota: quota::CLAIM,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("PersistentVolume"),
        plural: Borrowed("persistentvolumes"),
        singular: Borrowed("persistentvolume"),
        short_names: &["pv"],
        scope: Scope::Cluster,
        definition: "io.k8s.api.core.v1.PersistentVolume",
        subresources: &[STATUS],
        delete_returns_object: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_volume,
            prepare_create: strategy::storage::prepare_volume,
            record_status_time: strategy::storage::record_phase_transition,
            warn_on_create: warnings::check_volume,
            warn_on_update: |volume, _| warnings::check_volume(volume),
            validate: storage::validate_volume,
            check_supported: supported::check_volume,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Pod"),
        plural: Borrowed("pods"),
        singular: Borrowed("pod"),
        short_names: &["po"],
        categories: &["all"],
        definition: "io.k8s.api.core.v1.Pod",
        subresources: &[
            STATUS,
            Subresource { name: "ephemeralcontainers", ..STATUS },
            Subresource { name: "log", verbs: &["get"], response_kind: None },
            Subresource {
                name: "binding",
                verbs: &["create"],
                response_kind: Some(("", "v1", "Binding")),
            },
            Subresource {
                name: "attach",
                verbs: &["create", "get"],
                response_kind: Some(("", "v1", "PodAttachOptions")),
            },
            Subresource {
                name: "eviction",
                verbs: &["create"],
                response_kind: Some(("policy", "v1", "Eviction")),
            },
            Subresource {
                name: "exec",
                verbs: &["create", "get"],
                response_kind: Some(("", "v1", "PodExecOptions")),
            },
            Subresource {
                name: "portforward",
                verbs: &["create", "get"],
                response_kind: Some(("", "v1", "PodPortForwardOptions")),
            },
            Subresource {
                name: "proxy",
                verbs: PROXY_VERBS,
                response_kind: Some(("", "v1", "PodProxyOptions")),
            },
        ],
        graceful: true,
        delete_returns_object: true,
        field_labels: &[
            ("spec.nodeName", "/spec/nodeName"),
            ("spec.host", "/spec/nodeName"),
            ("spec.restartPolicy", "/spec/restartPolicy"),
            ("spec.schedulerName", "/spec/schedulerName"),
            ("spec.serviceAccountName", "/spec/serviceAccountName"),
            ("spec.hostNetwork", "/spec/hostNetwork"),
            ("status.phase", "/status/phase"),
            ("status.podIP", "/status/podIP"),
            ("status.podIPs", "/status/podIPs"),
            ("status.nominatedNodeName", "/status/nominatedNodeName"),
        ],
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_pod,
            defaults_only_spec_and_labels: true,
            prepare_create: strategy::pod::prepare_create,
            prepare_update: strategy::pod::prepare_update,
            prepare_status_update: strategy::pod::prepare_status_update,
            warn_on_create: warnings::pod::check_pod,
            validate: pod::validate,
            validate_status: pod::update::validate_status,
            check_supported: supported::check_pod,
            tracks_fields_on_create: |pod| meta::controller(pod).is_none(),
            check_limit_range: limit_range::check_pod,
            quota: quota::POD,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("PodTemplate"),
        plural: Borrowed("podtemplates"),
        singular: Borrowed("podtemplate"),
        definition: "io.k8s.api.core.v1.PodTemplate",
        delete_returns_object: true,
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_pod_template,
            has_spec_changed: |new, old| new["template"] != old["template"],
            warn_on_create: warnings::check_pod_template,
            warn_on_update: warnings::check_pod_template_update,
            validate: |new, _, errors| pod::validate_template(&new["template"], "template", errors),
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    workloads::REPLICATION_CONTROLLER,
    Kind {
        kind: Borrowed("ResourceQuota"),
        plural: Borrowed("resourcequotas"),
        singular: Borrowed("resourcequota"),
        short_names: &["quota"],
        definition: "io.k8s.api.core.v1.ResourceQuota",
        subresources: &[STATUS],
        delete_returns_object: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_resource_quota,
            prepare_create: strategy::clear_status,
            prepare_update: strategy::policy::keep_released_pods,
            validate: limits::validate_resource_quota,
            validate_status: |new, old, errors| {
                limits::validate_resource_quota(new, Some(old), errors)
            },
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Secret"),
        plural: Borrowed("secrets"),
        singular: Borrowed("secret"),
        definition: "io.k8s.api.core.v1.Secret",
        field_labels: &[("type", "/type")],
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_secret,
            warn_on_create: warnings::check_secret,
            warn_on_update: |secret, _| warnings::check_secret(secret),
            validate: config::validate_secret,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("ServiceAccount"),
        plural: Borrowed("serviceaccounts"),
        singular: Borrowed("serviceaccount"),
        short_names: &["sa"],
        definition: "io.k8s.api.core.v1.ServiceAccount",
        subresources: &[Subresource {
            name: "token",
            verbs: &["create"],
            response_kind: Some(("authentication.k8s.io", "v1", "TokenRequest")),
        }],
        delete_returns_object: true,
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Service"),
        plural: Borrowed("services"),
        singular: Borrowed("service"),
        short_names: &["svc"],
        categories: &["all"],
        definition: "io.k8s.api.core.v1.Service",
        create_on_update: true,
        subresources: &[
            STATUS,
            Subresource {
                name: "proxy",
                verbs: PROXY_VERBS,
                response_kind: Some(("", "v1", "ServiceProxyOptions")),
            },
        ],
        delete_returns_object: true,
        field_labels: &[("spec.clusterIP", "/spec/clusterIP"), ("spec.type", "/spec/type")],
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_service,
            prepare_create: strategy::service::prepare_create,
            prepare_update: strategy::service::prepare_update,
            warn_on_create: warnings::check_service,
            warn_on_update: |service, _| warnings::check_service(service),
            validate_name: names::validate_dns_1035_label,
            validate: service::validate,
            validate_status: |new, _, errors| service::validate_status(new, errors),
            check_supported: supported::check_service,
            quota: quota::SERVICE,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    workloads::CONTROLLER_REVISION,
    workloads::DEPLOYMENT,
    workloads::REPLICA_SET,
    workloads::STATEFUL_SET,
    Kind {
        group: Borrowed("batch"),
        kind: Borrowed("Job"),
        plural: Borrowed("jobs"),
        singular: Borrowed("job"),
        categories: &["all"],
        definition: "io.k8s.api.batch.v1.Job",
        subresources: &[STATUS],
        default_propagation: Propagation::Orphan,
        field_labels: &[("status.successful", "/status/succeeded")],
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_job,
            defaults_only_spec_and_labels: true,
            prepare_create: strategy::batch::prepare_job,
            prepare_status_update: strategy::batch::prepare_job_status,
            warn_on_create: warnings::check_job,
            warn_on_update: warnings::check_job_update,
            validate: batch::validate_job,
            validate_status: batch::job_status::validate,
            check_supported: supported::check_job,
            names_kind_in_selector_errors: true,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("batch"),
        kind: Borrowed("CronJob"),
        plural: Borrowed("cronjobs"),
        singular: Borrowed("cronjob"),
        short_names: &["cj"],
        categories: &["all"],
        definition: "io.k8s.api.batch.v1.CronJob",
        subresources: &[STATUS],
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_cron_job,
            prepare_create: strategy::batch::prepare_cron_job,
            record_change_time: strategy::batch::record_schedule_change,
            warn_on_create: warnings::check_cron_job,
            warn_on_update: warnings::check_cron_job_update,
            validate: batch::cron_job::validate_spec,
            validate_status: batch::validate_cron_job_status,
            check_supported: supported::check_cron_job,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("certificates.k8s.io"),
        kind: Borrowed("CertificateSigningRequest"),
        plural: Borrowed("certificatesigningrequests"),
        singular: Borrowed("certificatesigningrequest"),
        short_names: &["csr"],
        scope: Scope::Cluster,
        definition: "io.k8s.api.certificates.v1.CertificateSigningRequest",
        subresources: &[Subresource { name: "approval", ..STATUS }, STATUS],
        field_labels: &[("spec.signerName", "/spec/signerName")],
        strategy: &Strategy {
            // Otherwise a client could create a request that is already approved.
            prepare_create: strategy::clear_status,
            prepare_update: strategy::keep_spec,
            validate_name: names::validate_path_segment,
            validate: certificate_signing_request::validate,
            validate_status: certificate_signing_request::validate_status,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("coordination.k8s.io"),
        kind: Borrowed("Lease"),
        plural: Borrowed("leases"),
        singular: Borrowed("lease"),
        definition: "io.k8s.api.coordination.v1.Lease",
        create_on_update: true,
        unconditional_update: false,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_lease,
            validate: lease::validate,
            tracks_fields_on_create: |_| false,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("events.k8s.io"),
        kind: Borrowed("Event"),
        plural: Borrowed("events"),
        singular: Borrowed("event"),
        short_names: &["ev"],
        definition: "io.k8s.api.events.v1.Event",
        create_on_update: true,
        field_labels: &[
            ("regarding.kind", "/regarding/kind"),
            ("regarding.namespace", "/regarding/namespace"),
            ("regarding.name", "/regarding/name"),
            ("regarding.uid", "/regarding/uid"),
            ("regarding.apiVersion", "/regarding/apiVersion"),
            ("regarding.resourceVersion", "/regarding/resourceVersion"),
            ("regarding.fieldPath", "/regarding/fieldPath"),
            ("reason", "/reason"),
            ("reportingController", "/reportingController"),
            ("type", "/type"),
        ],
        strategy: &Strategy {
            validate: event::validate_events_v1,
            tracks_fields_on_create: |_| false,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("policy"),
        kind: Borrowed("PodDisruptionBudget"),
        plural: Borrowed("poddisruptionbudgets"),
        singular: Borrowed("poddisruptionbudget"),
        short_names: &["pdb"],
        definition: "io.k8s.api.policy.v1.PodDisruptionBudget",
        subresources: &[STATUS],
        unconditional_update: false,
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_disruption_budget,
            prepare_create: strategy::policy::prepare_disruption_budget,
            validate: |new, _, errors| disruption::validate(new, errors),
            validate_status: |new, _, errors| disruption::validate_status(new, errors),
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        kind: Borrowed("Role"),
        plural: Borrowed("roles"),
        singular: Borrowed("role"),
        definition: "io.k8s.api.rbac.v1.Role",
        strategy: &Strategy {
            validate_name: names::validate_path_segment,
            validate: |new, _, errors| rbac::validate_role(Scope::Namespaced, new, errors),
            ..DEFAULT_STRATEGY
        },
        ..RBAC
    },
    Kind {
        kind: Borrowed("RoleBinding"),
        plural: Borrowed("rolebindings"),
        singular: Borrowed("rolebinding"),
        definition: "io.k8s.api.rbac.v1.RoleBinding",
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_binding,
            validate_name: names::validate_path_segment,
            validate: |new, old, errors| {
                rbac::validate_binding(Scope::Namespaced, new, old, errors)
            },
            ..DEFAULT_STRATEGY
        },
        ..RBAC
    },
    Kind {
        kind: Borrowed("ClusterRole"),
        plural: Borrowed("clusterroles"),
        singular: Borrowed("clusterrole"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.rbac.v1.ClusterRole",
        strategy: &Strategy {
            validate_name: names::validate_path_segment,
            validate: |new, _, errors| rbac::validate_role(Scope::Cluster, new, errors),
            ..DEFAULT_STRATEGY
        },
        ..RBAC
    },
    Kind {
        kind: Borrowed("ClusterRoleBinding"),
        plural: Borrowed("clusterrolebindings"),
        singular: Borrowed("clusterrolebinding"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.rbac.v1.ClusterRoleBinding",
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_binding,
            validate_name: names::validate_path_segment,
            validate: |new, old, errors| rbac::validate_binding(Scope::Cluster, new, old, errors),
            ..DEFAULT_STRATEGY
        },
        ..RBAC
    },
    Kind {
        group: Borrowed("discovery.k8s.io"),
        kind: Borrowed("EndpointSlice"),
        plural: Borrowed("endpointslices"),
        singular: Borrowed("endpointslice"),
        definition: "io.k8s.api.discovery.v1.EndpointSlice",
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_endpoint_slice,
            has_spec_changed: strategy::service::has_slice_changed,
            validate: endpoints::validate_slice,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    autoscaling::AUTOSCALER_V2,
    autoscaling::AUTOSCALER_V1,
    networking::INGRESS,
    networking::INGRESS_CLASS,
    networking::NETWORK_POLICY,
    Kind {
        group: Borrowed("node.k8s.io"),
        kind: Borrowed("RuntimeClass"),
        plural: Borrowed("runtimeclasses"),
        singular: Borrowed("runtimeclass"),
        scope: Scope::Cluster,
        definition: "io.k8s.api.node.v1.RuntimeClass",
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_runtime_class,
            validate: runtime_class::validate,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("scheduling.k8s.io"),
        kind: Borrowed("PriorityClass"),
        plural: Borrowed("priorityclasses"),
        singular: Borrowed("priorityclass"),
        short_names: &["pc"],
        scope: Scope::Cluster,
        definition: "io.k8s.api.scheduling.v1.PriorityClass",
        has_generation: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_priority_class,
            validate: priority_class::validate,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    Kind {
        group: Borrowed("storage.k8s.io"),
        kind: Borrowed("StorageClass"),
        plural: Borrowed("storageclasses"),
        singular: Borrowed("storageclass"),
        short_names: &["sc"],
        scope: Scope::Cluster,
        definition: "io.k8s.api.storage.v1.StorageClass",
        delete_returns_object: true,
        strategy: &Strategy {
            apply_defaults: defaults::apply_to_storage_class,
            validate: storage::validate_class,
            ..DEFAULT_STRATEGY
        },
        ..DEFAULT_KIND
    },
    api_extensions::MUTATING_WEBHOOKS,
    api_extensions::VALIDATING_WEBHOOKS,
    api_extensions::DEFINITION,
    api_extensions::API_SERVICE,
];
