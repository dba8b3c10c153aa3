//! Default roles and bindings of kube-scheduler and kube-controller-manager.
//!
//! Names and permissions are those of Kubernetes 1.34, restricted to the resources served here;
//! `tests/control_plane/upstream/control_plane.rs` compares them with kube-apiserver's. Controllers
//! of kinds that have no objects need no role, because they only read through the manager's shared
//! informers.

use piecework_json::{Value, json};

use super::{Rule, default_metadata::build_metadata, rbac::GROUP, rule::READ};

const SCHEDULER: &str = "system:kube-scheduler";
const MANAGER: &str = "system:kube-controller-manager";
const SYSTEM: &str = "kube-system";

const CORE: &[&str] = &[""];
const ANY: &[&str] = &["*"];
const BATCH: &[&str] = &["batch"];
const CERTIFICATES: &[&str] = &["certificates.k8s.io"];
const COORDINATION: &[&str] = &["coordination.k8s.io"];

const LIST_WATCH: &[&str] = &["list", "watch"];
const MODIFY: &[&str] = &["patch", "update"];
const UPDATE: &[&str] = &["update"];

/// A role together with its binding.
struct Grant {
    /// `None` for a ClusterRole and a ClusterRoleBinding.
    namespace: Option<&'static str>,
    role_name: String,
    binding_name: String,
    subjects: Vec<Value>,
    rules: Vec<Rule>,
}

impl Grant {
    fn new(name: &str, subjects: Vec<Value>, rules: Vec<Rule>) -> Self {
        Grant {
            namespace: None,
            role_name: name.to_owned(),
            binding_name: name.to_owned(),
            subjects,
            rules,
        }
    }

    /// With `--use-service-account-credentials` each controller runs as its own ServiceAccount.
    fn for_controller(name: &str, rules: Vec<Rule>) -> Self {
        Grant::new(&format!("system:controller:{name}"), vec![service_account_subject(name)], rules)
    }

    fn in_namespace(self, namespace: &'static str) -> Self {
        Grant { namespace: Some(namespace), ..self }
    }

    fn role_kind(&self) -> &'static str {
        if self.namespace.is_some() { "Role" } else { "ClusterRole" }
    }

    fn to_role(&self) -> Value {
        let mut role = self.new_object(self.role_kind(), &self.role_name);
        role["rules"] = json!(self.rules);
        role
    }

    fn to_binding(&self) -> Value {
        let mut binding =
            self.new_object(&format!("{}Binding", self.role_kind()), &self.binding_name);
        binding["subjects"] = json!(self.subjects);
        binding["roleRef"] =
            json!({"apiGroup": GROUP, "kind": self.role_kind(), "name": self.role_name});
        binding
    }

    fn new_object(&self, kind: &str, name: &str) -> Value {
        let mut object = json!({
            "apiVersion": format!("{GROUP}/v1"),
            "kind": kind,
            "metadata": build_metadata(name),
        });
        if let Some(namespace) = self.namespace {
            object["metadata"]["namespace"] = json!(namespace);
        }
        object
    }
}

pub(crate) fn build_cluster_roles() -> impl Iterator<Item = Value> {
    build_grants().filter(|grant| grant.namespace.is_none()).map(|grant| grant.to_role())
}

pub(crate) fn build_namespaced_roles() -> impl Iterator<Item = Value> {
    build_grants().filter(|grant| grant.namespace.is_some()).map(|grant| grant.to_role())
}

/// Builds the ClusterRoleBindings and RoleBindings.
pub(crate) fn build_bindings() -> impl Iterator<Item = Value> {
    build_grants().map(|grant| grant.to_binding())
}

fn build_grants() -> impl Iterator<Item = Grant> {
    let controllers = [
        build_workload_grants(),
        build_replica_grants(),
        build_cluster_grants(),
        build_endpoint_grants(),
        build_volume_grants(),
        build_credential_grants(),
    ];
    build_component_grants().into_iter().chain(controllers.into_iter().flatten())
}

fn build_component_grants() -> Vec<Grant> {
    let volumes = vec![
        allow_read_and(MODIFY, CORE, &["persistentvolumeclaims", "persistentvolumes"]),
        Rule::new(READ, &["storage.k8s.io"], &["storageclasses"]),
    ];
    // With `--authentication-kubeconfig` both look for this ConfigMap. It may be absent, but a 403
    // makes kube-controller-manager exit.
    let authentication = Grant::new(
        "extension-apiserver-authentication-reader",
        vec![user_subject(MANAGER), user_subject(SCHEDULER)],
        vec![restrict(
            Rule::new(READ, CORE, &["configmaps"]),
            &["extension-apiserver-authentication"],
        )],
    );
    vec![
        Grant::new(SCHEDULER, vec![user_subject(SCHEDULER)], build_scheduler_rules()),
        Grant::new("system:volume-scheduler", vec![user_subject(SCHEDULER)], volumes),
        Grant::new(MANAGER, vec![user_subject(MANAGER)], build_manager_rules()),
        Grant { binding_name: format!("system::{}", authentication.role_name), ..authentication }
            .in_namespace(SYSTEM),
        build_leader_locking_grant("kube-scheduler"),
        build_leader_locking_grant("kube-controller-manager"),
    ]
}

fn build_scheduler_rules() -> Vec<Rule> {
    vec![
        Rule::new(
            READ,
            CORE,
            &[
                "namespaces",
                "nodes",
                "persistentvolumeclaims",
                "persistentvolumes",
                "replicationcontrollers",
                "services",
            ],
        ),
        Rule::new(READ, &["apps"], &["replicasets", "statefulsets"]),
        Rule::new(READ, &["policy"], &["poddisruptionbudgets"]),
        Rule::new(
            READ,
            &["storage.k8s.io"],
            &["csidrivers", "csinodes", "csistoragecapacities", "volumeattachments"],
        ),
        Rule::new(READ, &["resource.k8s.io"], &["deviceclasses", "resourceslices"]),
        allow_read_and(MODIFY, &["resource.k8s.io"], &["resourceclaims"]),
        allow_read_and(&["delete"], CORE, &["pods"]),
        Rule::new(&["create"], CORE, &["bindings", "pods/binding"]),
        Rule::new(MODIFY, CORE, &["pods/status"]),
        Rule::new(&["create"], COORDINATION, &["leases"]),
        restrict(allow_read_and(UPDATE, COORDINATION, &["leases"]), &["kube-scheduler"]),
        allow_token_reviews(),
        allow_access_reviews(),
        allow_events(),
    ]
}

fn build_manager_rules() -> Vec<Rule> {
    vec![
        Rule::new(LIST_WATCH, ANY, ANY),
        Rule::new(&["get"], CORE, &["configmaps", "namespaces"]),
        Rule::new(&["create", "delete", "get", "update"], CORE, &["secrets"]),
        Rule::new(&["create", "get", "update"], CORE, &["serviceaccounts"]),
        Rule::new(&["create"], CORE, &["serviceaccounts/token"]),
        Rule::new(&["create"], COORDINATION, &["leases"]),
        restrict(
            Rule::new(&["get", "update"], COORDINATION, &["leases"]),
            &["kube-controller-manager"],
        ),
        allow_token_reviews(),
        allow_access_reviews(),
        allow_events(),
    ]
}

/// Allows leader election under any `--leader-elect-resource-name`.
fn build_leader_locking_grant(component: &str) -> Grant {
    let subjects =
        vec![user_subject(&format!("system:{component}")), service_account_subject(component)];
    let rules = vec![
        allow_read_and(&["create", "update"], COORDINATION, &["leases"]),
        Rule::new(&["watch"], CORE, &["configmaps"]),
        restrict(Rule::new(&["get", "update"], CORE, &["configmaps"]), &[component]),
    ];
    Grant::new(&format!("system::leader-locking-{component}"), subjects, rules).in_namespace(SYSTEM)
}

fn build_workload_grants() -> Vec<Grant> {
    let jobs = vec![
        allow_read_and(MODIFY, BATCH, &["jobs"]),
        Rule::new(UPDATE, BATCH, &["jobs/status"]),
        Rule::new(&["create", "delete", "list", "patch", "watch"], CORE, &["pods"]),
        allow_events(),
    ];
    let cron_jobs = vec![
        allow_read_and(UPDATE, BATCH, &["cronjobs"]),
        Rule::new(UPDATE, BATCH, &["cronjobs/status"]),
        allow_read_and(&["create", "delete", "patch", "update"], BATCH, &["jobs"]),
        Rule::new(&["delete", "list", "watch"], CORE, &["pods"]),
        allow_events(),
    ];
    let disruptions = vec![
        Rule::new(READ, &["policy"], &["poddisruptionbudgets"]),
        Rule::new(UPDATE, &["policy"], &["poddisruptionbudgets/status"]),
        Rule::new(READ, &["apps"], &["deployments", "replicasets", "statefulsets"]),
        Rule::new(READ, CORE, &["replicationcontrollers"]),
        Rule::new(&["get"], ANY, &["*/scale"]),
        Rule::new(MODIFY, CORE, &["pods/status"]),
        allow_events(),
    ];
    let pods = vec![
        Rule::new(&["delete", "list", "watch"], CORE, &["pods"]),
        Rule::new(&["patch"], CORE, &["pods/status"]),
        Rule::new(READ, CORE, &["nodes"]),
    ];
    vec![
        Grant::for_controller("job-controller", jobs),
        Grant::for_controller("cronjob-controller", cron_jobs),
        Grant::for_controller(
            "ttl-after-finished-controller",
            vec![allow_read_and(&["delete"], BATCH, &["jobs"]), allow_events()],
        ),
        Grant::for_controller("disruption-controller", disruptions),
        Grant::for_controller("pod-garbage-collector", pods),
    ]
}

fn build_replica_grants() -> Vec<Grant> {
    const APPS: &[&str] = &["apps"];
    let manage = |groups, resources| {
        allow_read_and(&["create", "delete", "patch", "update"], groups, resources)
    };
    let deployments = vec![
        allow_read_and(UPDATE, APPS, &["deployments"]),
        Rule::new(UPDATE, APPS, &["deployments/status"]),
        manage(APPS, &["replicasets"]),
        allow_read_and(UPDATE, CORE, &["pods"]),
        allow_events(),
    ];
    let replica_sets = vec![
        allow_read_and(UPDATE, APPS, &["replicasets"]),
        Rule::new(UPDATE, APPS, &["replicasets/status"]),
        Rule::new(&["create", "delete", "list", "patch", "watch"], CORE, &["pods"]),
        allow_events(),
    ];
    let replication_controllers = vec![
        allow_read_and(UPDATE, CORE, &["replicationcontrollers"]),
        Rule::new(UPDATE, CORE, &["replicationcontrollers/status"]),
        Rule::new(&["create", "delete", "list", "patch", "watch"], CORE, &["pods"]),
        allow_events(),
    ];
    let stateful_sets = vec![
        Rule::new(READ, APPS, &["statefulsets"]),
        Rule::new(UPDATE, APPS, &["statefulsets/status"]),
        manage(APPS, &["controllerrevisions"]),
        manage(CORE, &["pods"]),
        allow_read_and(&["create", "delete", "update"], CORE, &["persistentvolumeclaims"]),
        allow_events(),
    ];
    vec![
        Grant::for_controller("deployment-controller", deployments),
        Grant::for_controller("replicaset-controller", replica_sets),
        Grant::for_controller("replication-controller", replication_controllers),
        Grant::for_controller("statefulset-controller", stateful_sets),
    ]
}

fn build_cluster_grants() -> Vec<Grant> {
    let namespaces = vec![
        allow_read_and(&["delete"], CORE, &["namespaces"]),
        Rule::new(UPDATE, CORE, &["namespaces/finalize", "namespaces/status"]),
        allow_read_and(&["delete", "deletecollection"], ANY, ANY),
    ];
    let nodes = vec![
        allow_read_and(&["delete", "patch", "update"], CORE, &["nodes"]),
        allow_read_and(&["delete"], CORE, &["pods"]),
        Rule::new(MODIFY, CORE, &["nodes/status", "pods/status"]),
        allow_events(),
    ];
    let quotas = vec![
        Rule::new(LIST_WATCH, ANY, ANY),
        Rule::new(UPDATE, CORE, &["resourcequotas/status"]),
        allow_events(),
    ];
    let aggregation =
        vec![allow_read_and(&["escalate", "patch", "update"], &[GROUP], &["clusterroles"])];
    vec![
        Grant::for_controller(
            "generic-garbage-collector",
            vec![allow_read_and(&["delete", "patch", "update"], ANY, ANY), allow_events()],
        ),
        Grant::for_controller("namespace-controller", namespaces),
        Grant::for_controller("node-controller", nodes),
        Grant::for_controller(
            "ttl-controller",
            vec![
                Rule::new(&["list", "patch", "update", "watch"], CORE, &["nodes"]),
                allow_events(),
            ],
        ),
        Grant::for_controller("resourcequota-controller", quotas),
        Grant::for_controller("clusterrole-aggregation-controller", aggregation),
    ]
}

fn build_endpoint_grants() -> Vec<Grant> {
    let grant = |name: &str, inputs: &[&str], group: &str, output: &str| {
        let write = allow_read_and(&["create", "delete", "update"], &[group], &[output]);
        Grant::for_controller(name, vec![Rule::new(READ, CORE, inputs), write, allow_events()])
    };
    vec![
        grant("endpoint-controller", &["pods", "services"], "", "endpoints"),
        grant(
            "endpointslice-controller",
            &["nodes", "pods", "services"],
            "discovery.k8s.io",
            "endpointslices",
        ),
        grant(
            "endpointslicemirroring-controller",
            &["endpoints", "services"],
            "discovery.k8s.io",
            "endpointslices",
        ),
    ]
}

fn build_volume_grants() -> Vec<Grant> {
    let claims = &["persistentvolumeclaims"];
    let volumes = &["persistentvolumes"];
    let read_pods = || Rule::new(READ, CORE, &["pods"]);
    let binder = vec![
        allow_read_and(&["create", "delete", "update"], CORE, volumes),
        allow_read_and(UPDATE, CORE, claims),
        Rule::new(UPDATE, CORE, &["persistentvolumeclaims/status", "persistentvolumes/status"]),
        allow_read_and(&["create", "delete"], CORE, &["pods"]),
        Rule::new(READ, &["storage.k8s.io"], &["storageclasses"]),
        Rule::new(LIST_WATCH, CORE, &["nodes"]),
        Rule::new(&["get"], CORE, &["services"]),
        Rule::new(&["watch"], CORE, &["events"]),
        allow_events(),
    ];
    vec![
        Grant::for_controller("persistent-volume-binder", binder),
        Grant::for_controller(
            "ephemeral-volume-controller",
            vec![allow_read_and(&["create"], CORE, claims), read_pods(), allow_events()],
        ),
        Grant::for_controller(
            "pvc-protection-controller",
            vec![allow_read_and(UPDATE, CORE, claims), read_pods(), allow_events()],
        ),
        Grant::for_controller(
            "pv-protection-controller",
            vec![allow_read_and(UPDATE, CORE, volumes), allow_events()],
        ),
    ]
}

fn build_credential_grants() -> Vec<Grant> {
    let kubelet_client = "kubernetes.io/kube-apiserver-client-kubelet";
    let signers = [
        "kubernetes.io/kube-apiserver-client",
        kubelet_client,
        "kubernetes.io/kubelet-serving",
        "kubernetes.io/legacy-unknown",
    ];
    let certificates = vec![
        allow_read_and(&["delete"], CERTIFICATES, &["certificatesigningrequests"]),
        Rule::new(
            UPDATE,
            CERTIFICATES,
            &["certificatesigningrequests/approval", "certificatesigningrequests/status"],
        ),
        restrict(Rule::new(&["approve"], CERTIFICATES, &["signers"]), &[kubelet_client]),
        restrict(Rule::new(&["sign"], CERTIFICATES, &["signers"]), &signers),
        allow_access_reviews(),
        allow_events(),
    ];
    let legacy_tokens = vec![
        restrict(
            Rule::new(&["get"], CORE, &["configmaps"]),
            &["kube-apiserver-legacy-service-account-token-tracking"],
        ),
        Rule::new(&["delete", "patch"], CORE, &["secrets"]),
    ];
    let cluster_info = vec![
        Rule::new(READ, CORE, &["configmaps"]),
        restrict(Rule::new(UPDATE, CORE, &["configmaps"]), &["cluster-info"]),
        allow_events(),
    ];
    vec![
        Grant::for_controller("certificate-controller", certificates),
        Grant::for_controller(
            "root-ca-cert-publisher",
            vec![Rule::new(&["create", "update"], CORE, &["configmaps"]), allow_events()],
        ),
        Grant::for_controller(
            "service-account-controller",
            vec![Rule::new(&["create"], CORE, &["serviceaccounts"]), allow_events()],
        ),
        Grant::for_controller("legacy-service-account-token-cleaner", legacy_tokens),
        Grant::for_controller("bootstrap-signer", cluster_info).in_namespace("kube-public"),
        Grant::for_controller("bootstrap-signer", vec![Rule::new(READ, CORE, &["secrets"])])
            .in_namespace(SYSTEM),
        Grant::for_controller(
            "token-cleaner",
            vec![allow_read_and(&["delete"], CORE, &["secrets"]), allow_events()],
        )
        .in_namespace(SYSTEM),
    ]
}

/// Allows get, list and watch in addition to `verbs`.
fn allow_read_and(verbs: &[&str], groups: &[&str], resources: &[&str]) -> Rule {
    Rule::new(&[READ, verbs].concat(), groups, resources)
}

/// Restricts a rule to the objects with these names.
fn restrict(rule: Rule, names: &[&str]) -> Rule {
    Rule { resource_names: names.iter().map(ToString::to_string).collect(), ..rule }
}

fn allow_events() -> Rule {
    Rule::new(&["create", "patch", "update"], &["", "events.k8s.io"], &["events"])
}

fn allow_token_reviews() -> Rule {
    Rule::new(&["create"], &["authentication.k8s.io"], &["tokenreviews"])
}

fn allow_access_reviews() -> Rule {
    Rule::new(&["create"], &["authorization.k8s.io"], &["subjectaccessreviews"])
}

fn user_subject(name: &str) -> Value {
    json!({"apiGroup": GROUP, "kind": "User", "name": name})
}

fn service_account_subject(name: &str) -> Value {
    json!({"kind": "ServiceAccount", "name": name, "namespace": SYSTEM})
}
