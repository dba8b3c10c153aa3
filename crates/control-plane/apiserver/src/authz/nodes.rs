//! Authorizes node agents, like upstream's node authorizer and NodeRestriction plugin.
//!
//! A node may access its own Node and Lease, the Pods bound to it and the objects those Pods
//! reference. While a NetworkPolicy exists, it may also list all Pods and namespaces (ADR 0045).
//! Requests that are not allowed here fall through to RBAC.

use piecework_api::{
    kinds::{self, Kind},
    meta, node_labels,
    pod::is_terminal_json,
    selector::FieldSelector,
    status::Status,
};
use piecework_batch_api::{history, image_pin, usage::storage};
use piecework_content::api::SHARED_NAMESPACE;
use piecework_json::Value;

use super::{Attributes, Authorizer, ResourceAttributes, node_index::ReferenceKind};
use crate::{
    error::ApiResult,
    identity::{Identity, node_name},
    storage::{keys, lookup},
    strategy::{KindStrategy, NodeRestriction},
};

/// The namespace of node Leases.
const LEASE_NAMESPACE: &str = "kube-node-lease";

pub(super) async fn is_allowed(
    authorizer: &Authorizer,
    node: &str,
    attributes: &Attributes,
) -> ApiResult<bool> {
    let Attributes::Resource(attributes) = attributes else { return Ok(false) };
    Ok(match decide(node, attributes) {
        NodeDecision::Allow => true,
        NodeDecision::NoOpinion => false,
        NodeDecision::IfPoliciesExist => has_network_policies(authorizer).await?,
        NodeDecision::IfOwnPod => is_own_or_missing_pod(authorizer, node, attributes).await?,
        NodeDecision::IfUsed(kind) => authorizer
            .nodes
            .view(&authorizer.storage)
            .await?
            .is_referenced(node, kind, &attributes.namespace, &attributes.name),
        NodeDecision::IfActiveInNamespace => authorizer
            .nodes
            .view(&authorizer.storage)
            .await?
            .is_referenced(node, ReferenceKind::Content, &attributes.namespace, ""),
        NodeDecision::IfClaimed => match find_bound_claim(authorizer, &attributes.name).await? {
            None => false,
            Some((namespace, name)) => authorizer
                .nodes
                .view(&authorizer.storage)
                .await?
                .is_referenced(node, ReferenceKind::Claim, &namespace, &name),
        },
    })
}

async fn has_network_policies(authorizer: &Authorizer) -> ApiResult<bool> {
    let Some(kind) = kinds::by_kind("networking.k8s.io/v1", "NetworkPolicy") else {
        return Ok(false);
    };
    let page =
        authorizer.storage.store.list(&keys::build_prefix(kind, None), None, 1, None).await?;
    Ok(!page.entries.is_empty())
}

/// Returns whether the Pod is bound to `node` or does not exist. A node is allowed to learn that a
/// Pod is gone.
async fn is_own_or_missing_pod(
    authorizer: &Authorizer,
    node: &str,
    attributes: &ResourceAttributes,
) -> ApiResult<bool> {
    if authorizer.nodes.view(&authorizer.storage).await?.has_pod(
        node,
        &attributes.namespace,
        &attributes.name,
    ) {
        return Ok(true);
    }
    let Some(pods) = kinds::by_kind("v1", "Pod") else { return Ok(false) };
    Ok(lookup::find(&authorizer.storage, pods, Some(&attributes.namespace), &attributes.name)
        .await?
        .is_none())
}

/// The result of matching a request's attributes, before the node index is consulted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeDecision {
    Allow,
    /// Left to RBAC.
    NoOpinion,
    /// Allowed if the Pod is bound to the node or does not exist.
    IfOwnPod,
    /// Allowed if one of the node's Pods references the object.
    IfUsed(ReferenceKind),
    /// Allowed if the node has an unfinished Pod in the namespace.
    IfActiveInNamespace,
    /// Allowed if one of the node's Pods uses the PersistentVolume's claim.
    IfClaimed,
    /// Allowed if the cluster has a NetworkPolicy, whose selectors the node must resolve.
    IfPoliciesExist,
}

fn decide(node: &str, attributes: &ResourceAttributes) -> NodeDecision {
    let allow_if =
        |condition: bool| if condition { NodeDecision::Allow } else { NodeDecision::NoOpinion };
    let verb = attributes.verb.as_str();
    let is_own = attributes.name == node;
    let is_read = matches!(verb, "get" | "list" | "watch");
    match (attributes.group.as_str(), attributes.resource.as_str(), attributes.subresource.as_str())
    {
        // The body is validated later, by `check_write`.
        ("", "nodes", "") => match verb {
            "create" => NodeDecision::Allow,
            "update" | "patch" => allow_if(is_own),
            // A node needs the other nodes' addresses and Pod CIDRs to set up routes.
            "get" | "list" | "watch" => NodeDecision::Allow,
            _ => NodeDecision::NoOpinion,
        },
        ("", "nodes", "status") => allow_if(is_own && matches!(verb, "get" | "update" | "patch")),
        ("", "pods", "") => match verb {
            "get" | "delete" => NodeDecision::IfOwnPod,
            "list" | "watch" if selects_node(attributes, "spec.nodeName", node) => {
                NodeDecision::Allow
            }
            "list" | "watch" => NodeDecision::IfPoliciesExist,
            _ => NodeDecision::NoOpinion,
        },
        ("", "pods", "status") if matches!(verb, "get" | "update" | "patch") => {
            NodeDecision::IfOwnPod
        }
        ("", "pods", "eviction" | image_pin::SUBRESOURCE) if verb == "create" => {
            NodeDecision::IfOwnPod
        }
        ("coordination.k8s.io", "leases", "") => match verb {
            // The name of a new Lease is in the body, which `check_write` validates.
            "create" => allow_if(attributes.namespace == LEASE_NAMESPACE),
            "get" | "update" | "patch" | "delete" => {
                allow_if(attributes.namespace == LEASE_NAMESPACE && is_own)
            }
            _ => NodeDecision::NoOpinion,
        },
        ("" | "events.k8s.io", "events", "") => {
            allow_if(matches!(verb, "create" | "update" | "patch"))
        }
        ("", "configmaps", "") if verb == "get" => NodeDecision::IfUsed(ReferenceKind::ConfigMap),
        ("", "secrets", "") if verb == "get" => NodeDecision::IfUsed(ReferenceKind::Secret),
        ("", "persistentvolumeclaims", "") if verb == "get" => {
            NodeDecision::IfUsed(ReferenceKind::Claim)
        }
        // A node starts no further item of a Job that is being stopped.
        ("batch", "jobs", "") if is_read => NodeDecision::IfUsed(ReferenceKind::Job),
        ("", "persistentvolumes", "") if verb == "get" => NodeDecision::IfClaimed,
        ("", "serviceaccounts", "token") if verb == "create" => {
            NodeDecision::IfUsed(ReferenceKind::ServiceAccount)
        }
        // Nodes request their own certificates. Approval is decided separately.
        ("certificates.k8s.io", "certificatesigningrequests", "") => {
            allow_if(is_read || verb == "create")
        }
        // The handlers check that the node ran the attempt.
        (history::GROUP, history::RESOURCE, "attempts") => allow_if(verb == "create"),
        (history::GROUP, history::RESOURCE, "log") => allow_if(verb == "update"),
        (history::GROUP, storage::RESOURCE, "") => allow_if(verb == "list"),
        // Any Pod can use the administrator's images.
        (history::GROUP, "blobs" | "tags", "")
            if is_read && attributes.namespace == SHARED_NAMESPACE =>
        {
            NodeDecision::Allow
        }
        (history::GROUP, "blobs", "") => NodeDecision::IfActiveInNamespace,
        (history::GROUP, "tags", "") if is_read => NodeDecision::IfActiveInNamespace,
        // Agents also perform the role of kube-proxy.
        ("", "services", "") | ("discovery.k8s.io", "endpointslices", "") => allow_if(is_read),
        ("node.k8s.io", "runtimeclasses", "") => allow_if(is_read),
        ("networking.k8s.io", "networkpolicies", "") => allow_if(is_read),
        // Its UID tells whose cached images a Pod may use.
        ("", "namespaces", "") if verb == "get" => NodeDecision::IfActiveInNamespace,
        ("", "namespaces", "") if matches!(verb, "list" | "watch") => NodeDecision::IfPoliciesExist,
        ("authentication.k8s.io", "tokenreviews", "") => allow_if(verb == "create"),
        ("authorization.k8s.io", "subjectaccessreviews" | "localsubjectaccessreviews", "") => {
            allow_if(verb == "create")
        }
        _ => NodeDecision::NoOpinion,
    }
}

/// Returns whether the field selector requires `label` to equal the node's name.
fn selects_node(attributes: &ResourceAttributes, label: &str, node: &str) -> bool {
    let Some(kind) = kinds::by_resource(&attributes.group, "v1", &attributes.resource) else {
        return false;
    };
    FieldSelector::parse(kind, &attributes.field_selector).is_ok_and(|selector| {
        selector
            .terms
            .iter()
            .any(|(field, equals, value)| field == label && *equals && value == node)
    })
}

async fn find_bound_claim(
    authorizer: &Authorizer,
    volume: &str,
) -> ApiResult<Option<(String, String)>> {
    let Some(kind) = kinds::by_kind("v1", "PersistentVolume") else { return Ok(None) };
    let Some(volume) = lookup::find(&authorizer.storage, kind, None, volume).await? else {
        return Ok(None);
    };
    let claim = &volume.object["spec"]["claimRef"];
    Ok(claim["namespace"]
        .as_str()
        .zip(claim["name"].as_str())
        .map(|(namespace, name)| (namespace.to_owned(), name.to_owned())))
}

/// Rejects a node's change to a Pod bound to another node. Authorization goes by name, and the Pod
/// may have been replaced before the body arrived.
pub(crate) fn check_pod_ownership(caller: &Identity, kind: &Kind, stored: &Value) -> ApiResult<()> {
    match node_name(caller) {
        Some(node)
            if KindStrategy::for_kind(kind).node_restriction == Some(NodeRestriction::Pod)
                && stored["spec"]["nodeName"] != node =>
        {
            Err(Status::forbidden(
                kind,
                meta::name(stored),
                &format!("node {node:?} can only change pods with spec.nodeName set to itself"),
            )
            .into())
        }
        _ => Ok(()),
    }
}

/// Rejects a node's write that targets another node or changes protected fields such as labels and
/// taints. `old` is `None` on create.
pub(crate) fn check_write(
    caller: &Identity,
    kind: &Kind,
    old: Option<&Value>,
    new: &Value,
) -> ApiResult<()> {
    let Some(node) = node_name(caller) else { return Ok(()) };
    let deny = |reason: String| Err(Status::forbidden(kind, meta::name(new), &reason).into());
    match KindStrategy::for_kind(kind).node_restriction {
        Some(NodeRestriction::Node) if meta::name(new) != node => {
            deny(format!("node {node:?} is not allowed to modify node {:?}", meta::name(new)))
        }
        Some(NodeRestriction::Node) => {
            let empty = Default::default();
            let before = old.and_then(meta::labels).unwrap_or(&empty);
            let after = meta::labels(new).unwrap_or(&empty);
            let changed = before.keys().chain(after.keys()).find(|label| {
                // A temporary node can have its Node deleted, and so shed its taints.
                let is_fixed = old.is_some() && *label == node_labels::TEMPORARY_LABEL;
                (is_fixed || !node_labels::may_set(label)) && before.get(label) != after.get(label)
            });
            if let Some(label) = changed {
                return deny(format!("is not allowed to modify labels: {label}"));
            }
            if old.is_some_and(|old| old["spec"]["taints"] != new["spec"]["taints"]) {
                return deny(format!("node {node:?} is not allowed to modify taints"));
            }
            // A dangling owner would make the garbage collector delete the Node, which could then
            // re-register with different taints.
            if old.map_or(&Value::Null, |old| &old["metadata"]["ownerReferences"])
                != &new["metadata"]["ownerReferences"]
            {
                return deny(format!("node {node:?} is not allowed to modify ownerReferences"));
            }
            Ok(())
        }
        // Labels determine which Services route to a Pod and which controller owns it.
        Some(NodeRestriction::Pod) if old.is_some_and(|old| !has_same_labels(old, new)) => {
            deny(format!("node {node:?} cannot update labels through pod status"))
        }
        // Reviving the Pod would restore the node's access to its Secrets. An agent that missed the
        // termination adopts the phase once its watch delivers it.
        Some(NodeRestriction::Pod)
            if old.is_some_and(is_terminal_json) && !is_terminal_json(new) =>
        {
            deny(format!("node {node:?} cannot move a pod out of a terminal phase"))
        }
        Some(NodeRestriction::Lease)
            if meta::namespace(new) == LEASE_NAMESPACE && meta::name(new) != node =>
        {
            deny("can only access node lease with the same name as the requesting node".to_owned())
        }
        _ => Ok(()),
    }
}

/// Compares labels, treating a missing map as empty.
fn has_same_labels(old: &Value, new: &Value) -> bool {
    let labels = |object| meta::labels(object).filter(|labels| !labels.is_empty());
    labels(old) == labels(new)
}

/// Requires that a token requested by a node is bound to a Pod, so that it is invalidated with the
/// Pod.
pub(crate) fn check_token_request(
    caller: &Identity,
    accounts: &Kind,
    account: &str,
    reference: &Value,
) -> ApiResult<()> {
    let is_absent = |field: &str| reference[field].as_str().is_none_or(str::is_empty);
    let reason = if node_name(caller).is_none() {
        return Ok(());
    } else if reference["apiVersion"] != "v1" || reference["kind"] != "Pod" || is_absent("name") {
        "node requested token not bound to a pod"
    } else if is_absent("uid") {
        "node requested token with a pod binding without a uid"
    } else {
        return Ok(());
    };
    Err(Status::forbidden(accounts, account, reason).into())
}

/// Requires that the bound Pod runs on the requesting node and projects a token for the requested
/// audience (by default the API server). Otherwise a compromised node could impersonate its Pods'
/// accounts to any service that trusts these tokens.
pub(crate) fn check_token_binding(
    caller: &Identity,
    accounts: &Kind,
    account: &str,
    pod: &Value,
    audiences: &Value,
) -> ApiResult<()> {
    let Some(node) = node_name(caller) else { return Ok(()) };
    let deny = |reason: &str| Err(Status::forbidden(accounts, account, reason).into());
    if pod["spec"]["nodeName"] != node {
        return deny("node requested token bound to a pod scheduled on a different node");
    }
    let audience = match audiences.as_array().map(Vec::as_slice) {
        None | Some([]) => "",
        Some([audience]) => audience.as_str().unwrap_or_default(),
        Some(_) => return deny("node may only request 0 or 1 audiences"),
    };
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let mounted = volumes
        .filter_map(|volume| volume["projected"]["sources"].as_array())
        .flatten()
        .any(|source| {
            let token = &source["serviceAccountToken"];
            token.is_object() && token["audience"].as_str().unwrap_or_default() == audience
        });
    if mounted {
        Ok(())
    } else {
        deny(&format!("audience {audience:?} not found in pod spec volume"))
    }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::identity::NODES_GROUP;

    #[test]
    fn authorizes_node_requests() {
        use NodeDecision::{Allow, IfClaimed, IfOwnPod, IfUsed, NoOpinion};
        // (verb, group, resource[/subresource], namespace, name, field selector, decision)
        let cases = [
            ("create", "", "nodes", "", "", "", Allow),
            ("get", "", "nodes", "", "me", "", Allow),
            ("get", "", "nodes", "", "other", "", Allow),
            ("update", "", "nodes", "", "other", "", NoOpinion),
            ("delete", "", "nodes", "", "me", "", NoOpinion),
            ("list", "", "nodes", "", "", "", Allow),
            ("create", "certificates.k8s.io", "certificatesigningrequests", "", "", "", Allow),
            (
                "update",
                "certificates.k8s.io",
                "certificatesigningrequests/approval",
                "",
                "r",
                "",
                NoOpinion,
            ),
            ("watch", "", "nodes", "", "", "metadata.name=me", Allow),
            ("patch", "", "nodes/status", "", "me", "", Allow),
            ("patch", "", "nodes/status", "", "other", "", NoOpinion),
            ("list", "", "pods", "", "", "", NodeDecision::IfPoliciesExist),
            ("list", "", "pods", "", "", "spec.nodeName=other", NodeDecision::IfPoliciesExist),
            ("list", "", "pods", "", "", "spec.nodeName!=me", NodeDecision::IfPoliciesExist),
            ("list", "", "pods", "", "", "spec.nodeName=me", Allow),
            ("watch", "", "pods", "", "", "status.phase=Running,spec.nodeName=me", Allow),
            ("create", "", "pods", "n", "", "", NoOpinion),
            ("get", "", "pods", "n", "p", "", IfOwnPod),
            ("delete", "", "pods", "n", "p", "", IfOwnPod),
            ("update", "", "pods", "n", "p", "", NoOpinion),
            ("deletecollection", "", "pods", "n", "", "spec.nodeName=me", NoOpinion),
            ("patch", "", "pods/status", "n", "p", "", IfOwnPod),
            ("create", "", "pods/exec", "n", "p", "", NoOpinion),
            ("create", "", "pods/binding", "n", "p", "", NoOpinion),
            ("get", "coordination.k8s.io", "leases", "kube-node-lease", "me", "", Allow),
            ("get", "coordination.k8s.io", "leases", "kube-node-lease", "other", "", NoOpinion),
            ("update", "coordination.k8s.io", "leases", "kube-system", "me", "", NoOpinion),
            ("create", "", "events", "n", "", "", Allow),
            ("list", "", "events", "n", "", "", NoOpinion),
            ("get", "", "secrets", "n", "s", "", IfUsed(ReferenceKind::Secret)),
            ("list", "", "secrets", "n", "", "", NoOpinion),
            ("get", "", "configmaps", "n", "c", "", IfUsed(ReferenceKind::ConfigMap)),
            ("get", "", "persistentvolumes", "", "v", "", IfClaimed),
            (
                "create",
                "",
                "serviceaccounts/token",
                "n",
                "a",
                "",
                IfUsed(ReferenceKind::ServiceAccount),
            ),
            ("watch", "", "services", "", "", "", Allow),
            ("watch", "discovery.k8s.io", "endpointslices", "", "", "", Allow),
            ("update", "discovery.k8s.io", "endpointslices", "n", "s", "", NoOpinion),
            ("watch", "batch", "jobs", "n", "j", "", IfUsed(ReferenceKind::Job)),
            ("patch", "batch", "jobs", "n", "j", "", NoOpinion),
            ("create", "rbac.authorization.k8s.io", "clusterrolebindings", "", "", "", NoOpinion),
        ];
        for (verb, group, resource, namespace, name, fields, expected) in cases {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let attributes = ResourceAttributes {
                verb: verb.into(),
                group: group.into(),
                resource: resource.into(),
                subresource: subresource.into(),
                namespace: namespace.into(),
                name: name.into(),
                field_selector: fields.into(),
            };
            assert_eq!(
                decide("me", &attributes),
                expected,
                "{verb} {resource}/{subresource} {namespace}/{name} {fields}"
            );
        }
    }

    #[test]
    fn restricts_tokens_to_projected_audiences() {
        let Some(accounts) = kinds::by_kind("v1", "ServiceAccount") else { panic!("kinds") };
        let pod = |audiences: &[Value]| {
            let source = |audience: &Value| {
                json!({
                    "serviceAccountToken": {"path": "t", "audience": audience},
                })
            };
            let sources: Vec<Value> = audiences.iter().map(source).collect();
            json!({
                "spec": {
                    "nodeName": "me",
                    "volumes": [
                        {"secret": {"secretName": "s"}},
                        {"projected": {"sources": sources}}
                    ],
                },
            })
        };
        let agent = Identity::new("system:node:me", &[NODES_GROUP]);
        let ann = Identity::new("ann", &[]);
        let both = pod(&[Value::Null, json!("vault")]);
        let cases = [
            (&both, Value::Null, true),
            (&both, json!([]), true),
            (&both, json!(["vault"]), true),
            (&both, json!(["bank"]), false),
            (&both, json!(["vault", "bank"]), false),
            (&pod(&[json!("vault")]), Value::Null, false),
            (&pod(&[]), Value::Null, false),
        ];
        for (pod, audiences, expected) in cases {
            assert_eq!(
                check_token_binding(&agent, accounts, "a", pod, &audiences).is_ok(),
                expected,
                "{pod} {audiences}"
            );
            assert!(
                check_token_binding(&ann, accounts, "a", pod, &audiences).is_ok(),
                "only nodes are restricted"
            );
        }
    }

    #[test]
    fn restricts_node_writes() {
        let agent = Identity::new("system:node:me", &[NODES_GROUP]);
        let non_node = Identity::new("system:node:me", &[]);
        assert_eq!(
            (
                node_name(&agent),
                node_name(&non_node),
                node_name(&Identity::new("system:node:", &[NODES_GROUP]))
            ),
            (Some("me"), None, None)
        );
        let Some((nodes, leases)) =
            kinds::by_kind("v1", "Node").zip(kinds::by_kind("coordination.k8s.io/v1", "Lease"))
        else {
            panic!("kinds")
        };
        let Some(pods) = kinds::by_kind("v1", "Pod") else { panic!("kinds") };
        let pod = |labels: Value, phase: &str| {
            json!({
                "metadata": {"name": "p", "labels": labels},
                "status": {"phase": phase},
            })
        };
        let node = |name: &str, labels: Value, taints: Value| {
            json!({
                "metadata": {"name": name, "labels": labels},
                "spec": {"taints": taints},
            })
        };
        let temporary = || node("me", json!({"piecework.dev/temporary": "true"}), Value::Null);
        let plain = || node("me", json!({"a": "b"}), Value::Null);
        let cases = [
            (nodes, None, plain(), true),
            (nodes, None, node("other", json!({}), Value::Null), false),
            (nodes, None, node("me", json!({}), json!([{"key": "k"}])), true),
            (nodes, Some(plain()), node("me", json!({"a": "c"}), Value::Null), true),
            (nodes, Some(plain()), node("me", json!({}), json!([{"key": "k"}])), false),
            (
                nodes,
                None,
                node("me", json!({"node-restriction.kubernetes.io/x": "y"}), Value::Null),
                false,
            ),
            (
                nodes,
                None,
                node("me", json!({"sub.node-restriction.kubernetes.io/x": "y"}), Value::Null),
                false,
            ),
            (
                nodes,
                Some(plain()),
                node("me", json!({"a": "b", "node-role.kubernetes.io/master": ""}), Value::Null),
                false,
            ),
            (
                nodes,
                Some(plain()),
                node("me", json!({"a": "b", "x.k8s.io/zone": "1"}), Value::Null),
                false,
            ),
            (
                nodes,
                Some(plain()),
                node(
                    "me",
                    json!({"a": "b", "kubernetes.io/os": "linux", "node.kubernetes.io/x": "y"}),
                    Value::Null,
                ),
                true,
            ),
            (nodes, None, temporary(), true),
            (nodes, Some(temporary()), temporary(), true),
            (nodes, Some(plain()), temporary(), false),
            (
                nodes,
                Some(plain()),
                node("me", json!({"a": "b", "notkubernetes.io/x": "y"}), Value::Null),
                true,
            ),
            (
                nodes,
                Some(plain()),
                json!({
                    "metadata": {
                        "name": "me",
                        "labels": {"a": "b"},
                        "ownerReferences": [{"uid": "1"}],
                    },
                }),
                false,
            ),
            (
                pods,
                Some(pod(json!({"a": "b"}), "Pending")),
                pod(json!({"a": "b"}), "Running"),
                true,
            ),
            (pods, Some(pod(Value::Null, "Pending")), pod(json!({}), "Running"), true),
            (
                pods,
                Some(pod(json!({"a": "b"}), "Pending")),
                pod(json!({"a": "c"}), "Pending"),
                false,
            ),
            (pods, Some(pod(json!({"a": "b"}), "Pending")), pod(Value::Null, "Pending"), false),
            (pods, Some(pod(Value::Null, "Pending")), pod(json!({"a": "b"}), "Pending"), false),
            (pods, Some(pod(Value::Null, "Succeeded")), pod(Value::Null, "Running"), false),
            (pods, Some(pod(Value::Null, "Failed")), pod(Value::Null, ""), false),
            (pods, Some(pod(Value::Null, "Failed")), pod(Value::Null, "Failed"), true),
            (leases, None, json!({"metadata": {"name": "me", "namespace": LEASE_NAMESPACE}}), true),
            (
                leases,
                None,
                json!({"metadata": {"name": "other", "namespace": LEASE_NAMESPACE}}),
                false,
            ),
        ];
        for (kind, old, new, expected) in cases {
            assert_eq!(check_write(&agent, kind, old.as_ref(), &new).is_ok(), expected, "{new}");
            assert!(
                check_write(&non_node, kind, old.as_ref(), &new).is_ok(),
                "only nodes are restricted"
            );
        }
    }
}
