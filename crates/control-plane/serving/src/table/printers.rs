//! The printer of each built-in kind.

use piecework_api::{events, kinds::Kind, meta, metrics::Usage, webhook};
use piecework_json::json;

use super::{
    CREATED_AT, NAME, Printer, api_extensions, autoscaler, certificate_signing_request, cron_job,
    event, job, networking, node, pod, service, simple, storage, workloads,
};

/// Printers by group and kind. All versions of a kind share one.
static PRINTERS: &[(&str, &str, Printer)] = &[
    ("", "ConfigMap", simple::CONFIG_MAP),
    ("", "Endpoints", Printer::new(service::ENDPOINTS_COLUMNS, service::format_endpoints)),
    ("", "Event", Printer::new(event::COLUMNS, event::build_cells)),
    ("", "Namespace", simple::NAMESPACE),
    ("", "Node", Printer::new(node::COLUMNS, node::build_cells)),
    ("", "PersistentVolume", Printer::new(storage::VOLUME_COLUMNS, storage::format_volume)),
    ("", "PersistentVolumeClaim", Printer::new(storage::CLAIM_COLUMNS, storage::format_claim)),
    ("", "Pod", POD),
    ("", "PodTemplate", simple::POD_TEMPLATE),
    ("", "ReplicationController", workloads::REPLICATION_CONTROLLER),
    ("", "ResourceQuota", simple::RESOURCE_QUOTA),
    ("", "Secret", simple::SECRET),
    ("", "Service", Printer::new(service::SERVICE_COLUMNS, service::format_service)),
    ("", "ServiceAccount", simple::SERVICE_ACCOUNT),
    (webhook::GROUP, "MutatingWebhookConfiguration", api_extensions::WEBHOOK_CONFIGURATION),
    (webhook::GROUP, "ValidatingWebhookConfiguration", api_extensions::WEBHOOK_CONFIGURATION),
    ("apiregistration.k8s.io", "APIService", api_extensions::API_SERVICE),
    ("apps", "ControllerRevision", workloads::CONTROLLER_REVISION),
    ("apps", "Deployment", workloads::DEPLOYMENT),
    ("apps", "ReplicaSet", workloads::REPLICA_SET),
    ("apps", "StatefulSet", workloads::STATEFUL_SET),
    ("autoscaling", "HorizontalPodAutoscaler", autoscaler::AUTOSCALER),
    ("autoscaling", "Scale", workloads::SCALE),
    ("batch", "CronJob", Printer::new(cron_job::COLUMNS, cron_job::build_cells)),
    ("batch", "Job", Printer::new(job::COLUMNS, job::build_cells)),
    ("certificates.k8s.io", "CertificateSigningRequest", SIGNING_REQUEST),
    ("coordination.k8s.io", "Lease", simple::LEASE),
    ("discovery.k8s.io", "EndpointSlice", ENDPOINT_SLICE),
    ("events.k8s.io", "Event", EVENTS_V1_EVENT),
    ("metrics.k8s.io", "NodeMetrics", METRICS),
    ("metrics.k8s.io", "PodMetrics", METRICS),
    ("networking.k8s.io", "Ingress", networking::INGRESS),
    ("networking.k8s.io", "IngressClass", networking::INGRESS_CLASS),
    ("networking.k8s.io", "NetworkPolicy", networking::NETWORK_POLICY),
    ("node.k8s.io", "RuntimeClass", simple::RUNTIME_CLASS),
    ("policy", "PodDisruptionBudget", simple::DISRUPTION_BUDGET),
    ("rbac.authorization.k8s.io", "ClusterRoleBinding", simple::CLUSTER_ROLE_BINDING),
    ("rbac.authorization.k8s.io", "RoleBinding", simple::ROLE_BINDING),
    ("scheduling.k8s.io", "PriorityClass", simple::PRIORITY_CLASS),
    ("storage.k8s.io", "StorageClass", Printer::new(storage::CLASS_COLUMNS, storage::format_class)),
];

/// Prints the kinds that have no row.
static DEFAULT: Printer = Printer::new(&[NAME, CREATED_AT], |object, _| {
    vec![json!(meta::name(object)), object["metadata"]["creationTimestamp"].clone()]
});

const POD: Printer = Printer {
    conditions: pod::build_row_conditions,
    ..Printer::new(pod::COLUMNS, pod::build_cells)
};
const ENDPOINT_SLICE: Printer = Printer::new(service::SLICE_COLUMNS, service::format_slice);
const SIGNING_REQUEST: Printer =
    Printer::new(certificate_signing_request::COLUMNS, certificate_signing_request::build_cells);
/// Prints an `events.k8s.io` Event like its core equivalent.
const EVENTS_V1_EVENT: Printer = Printer::new(event::COLUMNS, |object, now| {
    event::build_cells(&events::to_core(object.clone()), now)
});
const METRICS: Printer = Printer::new(
    &[
        NAME,
        ("cpu", "string", false, "Average CPU usage during the window."),
        ("memory", "string", false, "The working set at the end of the window."),
        ("Window", "string", false, "The length of the measurement."),
    ],
    |object, _| {
        let total = Usage::from_object(object).to_resource_list();
        vec![
            meta::name(object).into(),
            total["cpu"].clone(),
            total["memory"].clone(),
            object["window"].clone(),
        ]
    },
);

/// Returns the printer of a built-in kind.
pub(super) fn find(kind: &Kind) -> &'static Printer {
    let row = PRINTERS.iter().find(|(group, name, _)| kind.kind == *name && kind.group == *group);
    row.map_or(&DEFAULT, |(_, _, printer)| printer)
}

#[cfg(test)]
mod tests {
    use piecework_api::kinds;

    use super::*;

    fn list_kinds() -> impl Iterator<Item = &'static Kind> {
        kinds::served_kinds().chain(&kinds::METRICS_KINDS).chain([&kinds::SCALE])
    }

    #[test]
    fn each_row_names_a_distinct_served_kind() {
        for (group, name, printer) in PRINTERS {
            let kind = list_kinds().find(|kind| kind.group == *group && kind.kind == *name);
            assert!(std::ptr::eq(find(kind.expect(name)), printer), "{name} has two rows");
        }
    }

    #[test]
    fn only_the_listed_kinds_lack_a_printer() {
        let plain = list_kinds().filter(|kind| std::ptr::eq(find(kind), &DEFAULT));
        // The kinds that can be watched but not created are always empty.
        let with_objects =
            plain.filter(|kind| kind.verbs.contains(&"create") || !kind.verbs.contains(&"watch"));
        assert_eq!(
            Vec::from_iter(with_objects.map(|kind| &*kind.kind)),
            ["LimitRange", "Role", "ClusterRole", "CustomResourceDefinition"]
        );
    }
}
