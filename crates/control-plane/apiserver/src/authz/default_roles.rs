//! The default roles and bindings: upstream's bootstrap policy, restricted to the resources served
//! here.
//!
//! Unauthenticated users get only `system:public-info-viewer` and the `cluster-info` ConfigMap.

use piecework_api::{bootstrap_token, certificates::NODES, metrics};
use piecework_batch_api::{history, team::MEMBERS_GROUP, usage};
use piecework_json::{Value, json};

use super::{Rule, control_plane_roles, default_metadata::build_metadata, rbac::GROUP, rule::READ};
use crate::identity::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};

const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];
const ALL_VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
const AGGREGATE: &str = "rbac.authorization.k8s.io/aggregate-to-";
const CERTIFICATES: &str = "certificates.k8s.io";
/// What every team member may read, cluster-wide.
const MEMBER_ROLE: &str = "piecework:member";
/// What a team member may do in their own namespace.
pub(crate) const OWNER_ROLE: &str = "piecework:owner";

/// Returns the default ClusterRoles. Aggregated roles have no rules yet.
pub(crate) fn build_cluster_roles() -> Vec<Value> {
    let mut roles = vec![
        build_role("cluster-admin", vec![Rule::all_resources(), Rule::all_paths()]),
        build_role("system:discovery", vec![Rule::for_paths(&["get"], DISCOVERY)]),
        build_role(
            "system:public-info-viewer",
            vec![Rule::for_paths(
                &["get"],
                &["/healthz", "/livez", "/readyz", "/version", "/version/"],
            )],
        ),
        build_role("system:monitoring", vec![Rule::for_paths(&["get"], MONITORING)]),
        build_role(
            "system:service-account-issuer-discovery",
            vec![Rule::for_paths(
                &["get"],
                &[
                    "/.well-known/openid-configuration",
                    "/.well-known/openid-configuration/",
                    "/openid/v1/jwks",
                    "/openid/v1/jwks/",
                ],
            )],
        ),
        build_role(
            "system:basic-user",
            vec![
                Rule::new(
                    &["create"],
                    &["authorization.k8s.io"],
                    &["selfsubjectaccessreviews", "selfsubjectrulesreviews"],
                ),
                Rule::new(&["create"], &["authentication.k8s.io"], &["selfsubjectreviews"]),
            ],
        ),
        build_role(
            "system:auth-delegator",
            vec![
                Rule::new(&["create"], &["authentication.k8s.io"], &["tokenreviews"]),
                Rule::new(&["create"], &["authorization.k8s.io"], &["subjectaccessreviews"]),
            ],
        ),
        build_role("system:node", build_node_rules()),
        build_role(
            "system:node-bootstrapper",
            vec![Rule::new(
                &["create", "get", "list", "watch"],
                &[CERTIFICATES],
                &["certificatesigningrequests"],
            )],
        ),
        build_csr_role("nodeclient"),
        build_csr_role("selfnodeclient"),
        build_csr_role("selfnodeserver"),
        build_approver_role("kube-apiserver-client"),
        build_approver_role("kube-apiserver-client-kubelet"),
        build_approver_role("kubelet-serving"),
        build_approver_role("legacy-unknown"),
        build_aggregated_role("admin", "admin", None),
        build_aggregated_role("edit", "edit", Some("admin")),
        build_aggregated_role("view", "view", Some("edit")),
        build_aggregate_to_role("admin", build_admin_rules()),
        build_aggregate_to_role("edit", build_edit_rules()),
        build_aggregate_to_role("view", build_view_rules()),
        build_role(MEMBER_ROLE, build_member_rules()),
        build_role(OWNER_ROLE, build_owner_rules()),
    ];
    roles.extend(control_plane_roles::build_cluster_roles());
    roles
}

/// Returns the rule with which earlier releases let the role `view` read uploads.
pub(crate) fn build_retired_rule() -> Value {
    json!(Rule::new(&["get", "list"], &[history::GROUP], &["blobs", "jobrecords", "tags"]))
}

/// Returns the default ClusterRoleBindings.
pub(crate) fn build_cluster_role_bindings() -> Vec<Value> {
    vec![
        build_binding("cluster-admin", &["system:masters"]),
        build_binding("system:discovery", &[AUTHENTICATED]),
        build_binding("system:basic-user", &[AUTHENTICATED]),
        build_binding("system:public-info-viewer", &[AUTHENTICATED, UNAUTHENTICATED]),
        build_binding("system:monitoring", &["system:monitoring"]),
        build_binding("system:service-account-issuer-discovery", &["system:serviceaccounts"]),
        build_binding(MEMBER_ROLE, &[MEMBERS_GROUP]),
        build_named_binding(
            "piecework:kubelet-bootstrap",
            "system:node-bootstrapper",
            &[bootstrap_token::GROUP],
        ),
        build_named_binding(
            "piecework:node-autoapprove-bootstrap",
            &format_csr_role_name("nodeclient"),
            &[bootstrap_token::GROUP],
        ),
        build_named_binding(
            "piecework:node-autoapprove-certificate-rotation",
            &format_csr_role_name("selfnodeclient"),
            &[NODES],
        ),
        build_named_binding(
            "piecework:node-autoapprove-serving",
            &format_csr_role_name("selfnodeserver"),
            &[NODES],
        ),
    ]
}

/// Returns the default Roles and RoleBindings.
pub(crate) fn build_namespaced_objects() -> Vec<Value> {
    // `cluster-info` publishes the cluster CA, signed with each bootstrap token, so that a joining
    // node can verify the server.
    let rule = json!({
        "apiGroups": [""],
        "resources": ["configmaps"],
        "resourceNames": [bootstrap_token::CLUSTER_INFO],
        "verbs": ["get"],
    });
    let anonymous = json!({"apiGroup": GROUP, "kind": "User", "name": ANONYMOUS});
    let users = json!({"apiGroup": GROUP, "kind": "Group", "name": AUTHENTICATED});
    let tags = Rule::new(&["get", "list"], &[history::GROUP], &["tags"]);
    [
        build_public_grant("piecework:cluster-info", &rule, &json!([anonymous, users])),
        build_public_grant("piecework:shared-images", &json!(tags), &json!([users])),
    ]
    .concat()
}

/// Builds a Role in `kube-public` and its binding.
fn build_public_grant(name: &str, rule: &Value, subjects: &Value) -> Vec<Value> {
    let mut metadata = build_metadata(name);
    metadata["namespace"] = json!(bootstrap_token::CLUSTER_INFO_NAMESPACE);
    vec![
        json!({
            "apiVersion": format!("{GROUP}/v1"),
            "kind": "Role",
            "metadata": metadata,
            "rules": [rule],
        }),
        json!({
            "apiVersion": format!("{GROUP}/v1"),
            "kind": "RoleBinding",
            "metadata": metadata,
            "subjects": subjects,
            "roleRef": {"apiGroup": GROUP, "kind": "Role", "name": name},
        }),
    ]
}

fn format_csr_role_name(subresource: &str) -> String {
    format!("system:certificates.k8s.io:certificatesigningrequests:{subresource}")
}

/// Builds the role whose holders get CSRs of type `subresource` approved automatically.
fn build_csr_role(subresource: &str) -> Value {
    let resource = format!("certificatesigningrequests/{subresource}");
    build_role(
        &format_csr_role_name(subresource),
        vec![Rule::new(&["create"], &[CERTIFICATES], &[&resource])],
    )
}

/// Builds the role for manually approving CSRs for `signer`.
fn build_approver_role(signer: &str) -> Value {
    let name = format!("kubernetes.io/{signer}");
    let rule = Rule {
        resource_names: vec![name],
        ..Rule::new(&["approve"], &[CERTIFICATES], &["signers"])
    };
    build_role(&format!("system:certificates.k8s.io:{signer}-approver"), vec![rule])
}

const DISCOVERY: &[&str] = &[
    "/api",
    "/api/*",
    "/apis",
    "/apis/*",
    "/healthz",
    "/livez",
    "/openapi",
    "/openapi/*",
    "/readyz",
    "/version",
    "/version/",
];
const MONITORING: &[&str] = &[
    "/healthz",
    "/healthz/*",
    "/livez",
    "/livez/*",
    "/metrics",
    "/metrics/slis",
    "/readyz",
    "/readyz/*",
];

/// The permissions of a node agent. The role has no binding: the node authorizer grants each node
/// its own subset.
fn build_node_rules() -> Vec<Rule> {
    vec![
        Rule::new(&["create"], &["authentication.k8s.io"], &["tokenreviews"]),
        Rule::new(
            &["create"],
            &["authorization.k8s.io"],
            &["localsubjectaccessreviews", "subjectaccessreviews"],
        ),
        Rule::new(READ, &["node.k8s.io"], &["runtimeclasses"]),
        Rule::new(READ, &[""], &["services"]),
        Rule::new(READ, &["discovery.k8s.io"], &["endpointslices"]),
        Rule::new(&["create", "get", "list", "watch", "update", "patch"], &[""], &["nodes"]),
        Rule::new(
            &["create", "get", "list", "watch"],
            &[CERTIFICATES],
            &["certificatesigningrequests"],
        ),
        Rule::new(&["patch", "update"], &[""], &["nodes/status"]),
        Rule::new(&["create", "patch", "update"], &["", "events.k8s.io"], &["events"]),
        Rule::new(READ, &[""], &["pods"]),
        Rule::new(&["delete"], &[""], &["pods"]),
        Rule::new(&["create"], &[history::GROUP], &["jobrecords/attempts"]),
        Rule::new(&["update"], &[history::GROUP], &["jobrecords/log"]),
        Rule::new(&["patch", "update"], &[""], &["pods/status"]),
        Rule::new(&["create"], &[""], &["pods/eviction", "serviceaccounts/token"]),
        Rule::new(
            &["get"],
            &[""],
            &["configmaps", "persistentvolumeclaims", "persistentvolumes", "secrets"],
        ),
        Rule::new(
            &["create", "delete", "get", "patch", "update"],
            &["coordination.k8s.io"],
            &["leases"],
        ),
    ]
}

fn build_member_rules() -> Vec<Rule> {
    vec![
        Rule::new(READ, &[""], &["namespaces", "nodes"]),
        Rule::new(READ, &["node.k8s.io"], &["runtimeclasses"]),
        Rule::new(READ, &["scheduling.k8s.io"], &["priorityclasses"]),
        Rule::new(READ, &["storage.k8s.io"], &["storageclasses"]),
        Rule::new(READ, &[metrics::GROUP], &["nodes"]),
        Rule::new(&["list"], &[history::GROUP], &["queue"]),
        Rule::new(&["list"], &[history::GROUP], &[usage::storage::RESOURCE, usage::RESOURCE]),
    ]
}

/// The default rules of `admin`, and `kubectl debug`. The role is not aggregated, so that
/// installing a chart cannot widen it.
fn build_owner_rules() -> Vec<Rule> {
    let debug = Rule::new(&["get", "patch", "update"], &[""], &["pods/ephemeralcontainers"]);
    [build_view_rules(), build_edit_rules(), build_admin_rules(), vec![debug]].concat()
}

fn build_admin_rules() -> Vec<Rule> {
    vec![
        Rule::new(&["create"], &["authorization.k8s.io"], &["localsubjectaccessreviews"]),
        Rule::new(ALL_VERBS, &[GROUP], &["rolebindings", "roles"]),
    ]
}

fn build_edit_rules() -> Vec<Rule> {
    let streams = &["pods/attach", "pods/exec", "pods/portforward", "pods/proxy"];
    vec![
        Rule::new(READ, &[""], &[streams as &[&str], &["secrets", "services/proxy"]].concat()),
        Rule::new(&["impersonate"], &[""], &["serviceaccounts"]),
        Rule::new(WRITE, &[""], &[&["pods"], streams as &[&str]].concat()),
        Rule::new(&["create"], &[""], &["pods/eviction", "serviceaccounts/token"]),
        Rule::new(
            WRITE,
            &[""],
            &[
                "configmaps",
                "events",
                "persistentvolumeclaims",
                "secrets",
                "serviceaccounts",
                "services",
                "services/proxy",
            ],
        ),
        Rule::new(WRITE, &[""], &["replicationcontrollers", "replicationcontrollers/scale"]),
        Rule::new(WRITE, &["apps"], &["deployments", "deployments/scale"]),
        Rule::new(WRITE, &["apps"], &["replicasets", "replicasets/scale"]),
        Rule::new(WRITE, &["apps"], &["statefulsets", "statefulsets/scale"]),
        Rule::new(WRITE, &["batch"], &["cronjobs", "jobs"]),
        Rule::new(&["delete", "deletecollection"], &[history::GROUP], &["jobrecords"]),
        Rule::new(&["update"], &[history::GROUP], &["jobrecords/lease"]),
        Rule::new(&["create", "update"], &[history::GROUP], &["blobs"]),
        // Like Secrets, uploads can have credentials.
        Rule::new(&["get"], &[history::GROUP], &["blobs"]),
        Rule::new(&["create", "delete"], &[history::GROUP], &["tags"]),
        Rule::new(WRITE, &["autoscaling"], &["horizontalpodautoscalers"]),
        Rule::new(WRITE, &["networking.k8s.io"], &["ingresses", "networkpolicies"]),
        Rule::new(WRITE, &["policy"], &["poddisruptionbudgets"]),
        Rule::new(ALL_VERBS, &["coordination.k8s.io"], &["leases"]),
        // These kinds have no objects, but `helm uninstall` needs a 404 for them rather than a 403.
        Rule::new(WRITE, &["apps"], &["daemonsets"]),
        Rule::new(WRITE, &["resource.k8s.io"], &["resourceclaims", "resourceclaimtemplates"]),
    ]
}

fn build_view_rules() -> Vec<Rule> {
    vec![
        Rule::new(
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
        Rule::new(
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
        Rule::new(READ, &[""], &["namespaces"]),
        Rule::new(READ, &["discovery.k8s.io"], &["endpointslices"]),
        Rule::new(
            READ,
            &[""],
            &[
                "replicationcontrollers",
                "replicationcontrollers/scale",
                "replicationcontrollers/status",
            ],
        ),
        Rule::new(READ, &["apps"], &["deployments", "deployments/scale", "deployments/status"]),
        Rule::new(READ, &["apps"], &["replicasets", "replicasets/scale", "replicasets/status"]),
        Rule::new(READ, &["apps"], &["statefulsets", "statefulsets/scale", "statefulsets/status"]),
        Rule::new(READ, &["apps"], &["controllerrevisions"]),
        Rule::new(READ, &["batch"], &["cronjobs", "cronjobs/status", "jobs", "jobs/status"]),
        Rule::new(READ, &[metrics::GROUP], &["nodes", "pods"]),
        Rule::new(&["get", "list"], &[history::GROUP], &["jobrecords", "tags"]),
        // This shows only the quota.
        Rule::new(&["list"], &[history::GROUP], &["blobs"]),
        Rule::new(
            &["get"],
            &[history::GROUP],
            &[
                "jobrecords/attempts",
                "jobrecords/failures",
                "jobrecords/inputs",
                "jobrecords/items",
                "jobrecords/log",
                "jobrecords/statistics",
            ],
        ),
        Rule::new(
            READ,
            &["autoscaling"],
            &["horizontalpodautoscalers", "horizontalpodautoscalers/status"],
        ),
        Rule::new(
            READ,
            &["networking.k8s.io"],
            &["ingresses", "ingresses/status", "networkpolicies"],
        ),
        Rule::new(READ, &["policy"], &["poddisruptionbudgets", "poddisruptionbudgets/status"]),
        // These kinds have no objects, but viewers should get an empty list rather than a 403.
        Rule::new(READ, &["apps"], &["daemonsets"]),
        Rule::new(READ, &["resource.k8s.io"], &["resourceclaims", "resourceclaimtemplates"]),
    ]
}

fn build_role(name: &str, rules: Vec<Rule>) -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "ClusterRole",
        "metadata": build_metadata(name),
        "rules": rules,
    })
}

/// Builds a role that aggregates all roles labelled for `aggregate` and is itself aggregated into
/// `parent`.
fn build_aggregated_role(name: &str, aggregate: &str, parent: Option<&str>) -> Value {
    let mut role = build_role(name, Vec::new());
    role["aggregationRule"] = json!({
        "clusterRoleSelectors": [{"matchLabels": {(format!("{AGGREGATE}{aggregate}")): "true"}}],
    });
    if let Some(parent) = parent {
        role["metadata"]["labels"][format!("{AGGREGATE}{parent}")] = json!("true");
    }
    role
}

fn build_aggregate_to_role(aggregate: &str, rules: Vec<Rule>) -> Value {
    let mut role = build_role(&format!("system:aggregate-to-{aggregate}"), rules);
    role["metadata"]["labels"][format!("{AGGREGATE}{aggregate}")] = json!("true");
    role
}

fn build_binding(name: &str, groups: &[&str]) -> Value {
    build_named_binding(name, name, groups)
}

fn build_named_binding(name: &str, role: &str, groups: &[&str]) -> Value {
    let subjects: Vec<Value> = groups
        .iter()
        .map(|group| json!({"apiGroup": GROUP, "kind": "Group", "name": group}))
        .collect();
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "ClusterRoleBinding",
        "metadata": build_metadata(name),
        "subjects": subjects,
        "roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": role},
    })
}
