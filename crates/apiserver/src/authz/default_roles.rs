//! Roles and bindings that every cluster has (upstream's bootstrap policy, for what exists here).
//!
//! In: nothing. Out: objects. Never: a right for somebody who is not known, beyond `system:public-info-viewer` and the
//! public description of the cluster.

use piecework_api::{bootstrap_token, certificates::NODES};
use piecework_json::{Value, json};

use super::{Rule, control_plane_roles, rbac::GROUP};
use crate::identity::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};

pub(super) const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];
const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
const AGGREGATE: &str = "rbac.authorization.k8s.io/aggregate-to-";
const CERTIFICATES: &str = "certificates.k8s.io";
/// While it is "true", rules and subjects that went missing come back at start.
pub(crate) const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// All ClusterRoles; sums of others without their rules.
pub(crate) fn cluster_roles() -> Vec<Value> {
    let mut roles = vec![
        role("cluster-admin", vec![Rule::everything(), Rule::every_path()]),
        role("system:discovery", vec![Rule::of_paths(&["get"], DISCOVERY)]),
        role("system:public-info-viewer", vec![Rule::of_paths(&["get"], &["/healthz", "/livez", "/readyz", "/version", "/version/"])]),
        role("system:monitoring", vec![Rule::of_paths(&["get"], MONITORING)]),
        role(
            "system:service-account-issuer-discovery",
            vec![Rule::of_paths(
                &["get"],
                &["/.well-known/openid-configuration", "/.well-known/openid-configuration/", "/openid/v1/jwks", "/openid/v1/jwks/"],
            )],
        ),
        role(
            "system:basic-user",
            vec![
                Rule::of(&["create"], &["authorization.k8s.io"], &["selfsubjectaccessreviews", "selfsubjectrulesreviews"]),
                Rule::of(&["create"], &["authentication.k8s.io"], &["selfsubjectreviews"]),
            ],
        ),
        role(
            "system:auth-delegator",
            vec![
                Rule::of(&["create"], &["authentication.k8s.io"], &["tokenreviews"]),
                Rule::of(&["create"], &["authorization.k8s.io"], &["subjectaccessreviews"]),
            ],
        ),
        role("system:node", node()),
        role(
            "system:node-bootstrapper",
            vec![Rule::of(&["create", "get", "list", "watch"], &[CERTIFICATES], &["certificatesigningrequests"])],
        ),
        request_role("nodeclient"),
        request_role("selfnodeclient"),
        request_role("selfnodeserver"),
        approver("kube-apiserver-client"),
        approver("kube-apiserver-client-kubelet"),
        approver("kubelet-serving"),
        approver("legacy-unknown"),
        sum("admin", "admin", None),
        sum("edit", "edit", Some("admin")),
        sum("view", "view", Some("edit")),
        part("admin", admin()),
        part("edit", edit()),
        part("view", view()),
    ];
    roles.extend(control_plane_roles::cluster_roles());
    roles
}

/// All ClusterRoleBindings.
pub(crate) fn cluster_role_bindings() -> Vec<Value> {
    vec![
        binding("cluster-admin", &["system:masters"]),
        binding("system:discovery", &[AUTHENTICATED]),
        binding("system:basic-user", &[AUTHENTICATED]),
        binding("system:public-info-viewer", &[AUTHENTICATED, UNAUTHENTICATED]),
        binding("system:monitoring", &["system:monitoring"]),
        binding("system:service-account-issuer-discovery", &["system:serviceaccounts"]),
        bind("piecework:kubelet-bootstrap", "system:node-bootstrapper", &[bootstrap_token::GROUP]),
        bind("piecework:node-autoapprove-bootstrap", &request_role_name("nodeclient"), &[bootstrap_token::GROUP]),
        bind("piecework:node-autoapprove-certificate-rotation", &request_role_name("selfnodeclient"), &[NODES]),
        bind("piecework:node-autoapprove-serving", &request_role_name("selfnodeserver"), &[NODES]),
    ]
}

/// Roles and RoleBindings inside namespaces.
pub(crate) fn in_namespaces() -> Vec<Value> {
    // Which CA the cluster has is no secret, and signed by every bootstrap token: how a machine finds out that it talks to the right
    // server.
    let name = "piecework:cluster-info";
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [bootstrap_token::CLUSTER_INFO], "verbs": ["get"]});
    let mut metadata = metadata(name);
    metadata["namespace"] = json!(bootstrap_token::CLUSTER_INFO_NAMESPACE);
    vec![
        json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Role", "metadata": metadata, "rules": [rule]}),
        json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "RoleBinding", "metadata": metadata,
            "subjects": [{"apiGroup": GROUP, "kind": "User", "name": ANONYMOUS}, {"apiGroup": GROUP, "kind": "Group", "name": AUTHENTICATED}],
            "roleRef": {"apiGroup": GROUP, "kind": "Role", "name": name},
        }),
    ]
}

fn request_role_name(what: &str) -> String {
    format!("system:certificates.k8s.io:certificatesigningrequests:{what}")
}

/// Whose requests are approved by the controller, as far as they are what `what` says.
fn request_role(what: &str) -> Value {
    let resource = format!("certificatesigningrequests/{what}");
    role(&request_role_name(what), vec![Rule::of(&["create"], &[CERTIFICATES], &[&resource])])
}

/// Who approves by hand.
fn approver(signer: &str) -> Value {
    let name = format!("kubernetes.io/{signer}");
    let rule = Rule { resource_names: vec![name], ..Rule::of(&["approve"], &[CERTIFICATES], &["signers"]) };
    role(&format!("system:certificates.k8s.io:{signer}-approver"), vec![rule])
}

const DISCOVERY: &[&str] =
    &["/api", "/api/*", "/apis", "/apis/*", "/healthz", "/livez", "/openapi", "/openapi/*", "/readyz", "/version", "/version/"];
const MONITORING: &[&str] = &["/healthz", "/healthz/*", "/livez", "/livez/*", "/metrics", "/metrics/slis", "/readyz", "/readyz/*"];

/// What node agents need. Nobody is bound to it: `nodes` gives each node the part of this that is its own.
fn node() -> Vec<Rule> {
    vec![
        Rule::of(&["create"], &["authentication.k8s.io"], &["tokenreviews"]),
        Rule::of(&["create"], &["authorization.k8s.io"], &["localsubjectaccessreviews", "subjectaccessreviews"]),
        Rule::of(READ, &[""], &["services"]),
        Rule::of(READ, &["discovery.k8s.io"], &["endpointslices"]),
        Rule::of(&["create", "get", "list", "watch", "update", "patch"], &[""], &["nodes"]),
        Rule::of(&["create", "get", "list", "watch"], &[CERTIFICATES], &["certificatesigningrequests"]),
        Rule::of(&["patch", "update"], &[""], &["nodes/status"]),
        Rule::of(&["create", "patch", "update"], &["", "events.k8s.io"], &["events"]),
        Rule::of(READ, &[""], &["pods"]),
        Rule::of(&["delete"], &[""], &["pods"]),
        Rule::of(&["patch", "update"], &[""], &["pods/status"]),
        Rule::of(&["create"], &[""], &["pods/eviction", "serviceaccounts/token"]),
        Rule::of(&["get"], &[""], &["configmaps", "persistentvolumeclaims", "persistentvolumes", "secrets"]),
        Rule::of(&["create", "delete", "get", "patch", "update"], &["coordination.k8s.io"], &["leases"]),
    ]
}

fn admin() -> Vec<Rule> {
    vec![
        Rule::of(&["create"], &["authorization.k8s.io"], &["localsubjectaccessreviews"]),
        Rule::of(ALL_VERBS, &[GROUP], &["rolebindings", "roles"]),
    ]
}

fn edit() -> Vec<Rule> {
    let streams = &["pods/attach", "pods/exec", "pods/portforward", "pods/proxy"];
    vec![
        Rule::of(READ, &[""], &[streams as &[&str], &["secrets", "services/proxy"]].concat()),
        Rule::of(&["impersonate"], &[""], &["serviceaccounts"]),
        Rule::of(WRITE, &[""], &[&["pods"], streams as &[&str]].concat()),
        Rule::of(&["create"], &[""], &["pods/eviction", "serviceaccounts/token"]),
        Rule::of(
            WRITE,
            &[""],
            &["configmaps", "events", "persistentvolumeclaims", "secrets", "serviceaccounts", "services", "services/proxy"],
        ),
        Rule::of(WRITE, &["batch"], &["cronjobs", "jobs"]),
        Rule::of(WRITE, &["policy"], &["poddisruptionbudgets"]),
        Rule::of(ALL_VERBS, &["coordination.k8s.io"], &["leases"]),
        // These kinds have no objects, but `helm uninstall` needs a 404 for them rather than a 403.
        Rule::of(WRITE, &[""], &["replicationcontrollers"]),
        Rule::of(WRITE, &["apps"], &["daemonsets", "deployments", "replicasets", "statefulsets"]),
        Rule::of(WRITE, &["networking.k8s.io"], &["ingresses"]),
        Rule::of(WRITE, &["resource.k8s.io"], &["resourceclaims"]),
    ]
}

fn view() -> Vec<Rule> {
    vec![
        Rule::of(
            READ,
            &[""],
            &[
                "configmaps",
                "endpoints",
                "persistentvolumeclaims",
                "persistentvolumeclaims/status",
                "pods",
                "serviceaccounts",
                "services",
                "services/status",
            ],
        ),
        Rule::of(
            READ,
            &[""],
            &[
                "bindings",
                "events",
                "limitranges",
                "namespaces/status",
                "pods/log",
                "pods/status",
                "resourcequotas",
                "resourcequotas/status",
            ],
        ),
        Rule::of(READ, &[""], &["namespaces"]),
        Rule::of(READ, &["discovery.k8s.io"], &["endpointslices"]),
        Rule::of(READ, &["batch"], &["cronjobs", "cronjobs/status", "jobs", "jobs/status"]),
        Rule::of(READ, &["policy"], &["poddisruptionbudgets", "poddisruptionbudgets/status"]),
        // There are none of these, which whoever asks may know.
        Rule::of(READ, &[""], &["replicationcontrollers"]),
        Rule::of(READ, &["apps"], &["daemonsets", "deployments", "replicasets", "statefulsets"]),
        Rule::of(READ, &["networking.k8s.io"], &["ingresses"]),
        Rule::of(READ, &["resource.k8s.io"], &["resourceclaims"]),
    ]
}

pub(super) fn metadata(name: &str) -> Value {
    json!({"name": name, "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"}, "annotations": {AUTO_UPDATE: "true"}})
}

fn role(name: &str, rules: Vec<Rule>) -> Value {
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRole", "metadata": metadata(name), "rules": rules})
}

/// The sum of everything labelled for `of`, itself labelled for another sum.
fn sum(name: &str, of: &str, to: Option<&str>) -> Value {
    let mut role = role(name, Vec::new());
    role["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": {(format!("{AGGREGATE}{of}")): "true"}}]});
    if let Some(to) = to {
        role["metadata"]["labels"][format!("{AGGREGATE}{to}")] = json!("true");
    }
    role
}

fn part(of: &str, rules: Vec<Rule>) -> Value {
    let mut role = role(&format!("system:aggregate-to-{of}"), rules);
    role["metadata"]["labels"][format!("{AGGREGATE}{of}")] = json!("true");
    role
}

fn binding(name: &str, groups: &[&str]) -> Value {
    bind(name, name, groups)
}

fn bind(name: &str, role: &str, groups: &[&str]) -> Value {
    let subjects: Vec<Value> = groups.iter().map(|group| json!({"apiGroup": GROUP, "kind": "Group", "name": group})).collect();
    json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRoleBinding", "metadata": metadata(name), "subjects": subjects,
        "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": role},
    })
}
