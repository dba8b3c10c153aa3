//! What node agents may do (upstream's node authorizer and NodeRestriction): their own Node and Lease, Pods bound to them, and what those
//! use.
//!
//! In: the name of a node, a question, an object that a node writes. Out: allowed or not; what is not allowed here may still be by role.
//! Never: another node's things.

use piecework_api::{
    kinds::{self, Kind},
    meta, node_labels,
    pod::says_ended,
    selector::FieldSelector,
    status::Status,
};
use piecework_json::Value;

use super::{Attributes, Authorizer, ResourceAttributes, node_index::Used};
use crate::{
    error::Outcome,
    identity::{Identity, node_name},
    storage::lookup,
    strategy::{KindStrategy, NodeRestriction},
};

/// Where the Leases of nodes are.
const LEASES: &str = "kube-node-lease";

pub(super) async fn allowed(authorizer: &Authorizer, node: &str, asked: &Attributes) -> Outcome<bool> {
    let Attributes::Resource(asked) = asked else { return Ok(false) };
    Ok(match judge(node, asked) {
        Judgement::Yes => true,
        Judgement::No => false,
        Judgement::IfOwnPod => own_pod(authorizer, node, asked).await?,
        Judgement::IfUsed(used) => authorizer.nodes.view(&authorizer.storage).await?.uses(node, used, &asked.namespace, &asked.name),
        Judgement::IfClaimed => match claim_of_volume(authorizer, &asked.name).await? {
            None => false,
            Some((namespace, name)) => authorizer.nodes.view(&authorizer.storage).await?.uses(node, Used::Claim, &namespace, &name),
        },
    })
}

/// A Pod that does not exist is nobody's: the node may learn that it is gone.
async fn own_pod(authorizer: &Authorizer, node: &str, asked: &ResourceAttributes) -> Outcome<bool> {
    if authorizer.nodes.view(&authorizer.storage).await?.has_pod(node, &asked.namespace, &asked.name) {
        return Ok(true);
    }
    let Some(pods) = kinds::by_kind("v1", "Pod") else { return Ok(false) };
    Ok(lookup::find(&authorizer.storage, pods, Some(&asked.namespace), &asked.name).await?.is_none())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Judgement {
    Yes,
    No,
    IfOwnPod,
    IfUsed(Used),
    /// A PersistentVolume whose claim is used.
    IfClaimed,
}

fn judge(node: &str, asked: &ResourceAttributes) -> Judgement {
    let yes = |holds: bool| if holds { Judgement::Yes } else { Judgement::No };
    let (verb, own) = (asked.verb.as_str(), asked.name == node);
    let reads = matches!(verb, "get" | "list" | "watch");
    match (asked.group.as_str(), asked.resource.as_str(), asked.subresource.as_str()) {
        // What the body says is checked when it is known (`check_write`).
        ("", "nodes", "") => match verb {
            "create" => Judgement::Yes,
            "update" | "patch" => yes(own),
            // Where the others are, and which Pods are behind them: the routes to those.
            "get" | "list" | "watch" => Judgement::Yes,
            _ => Judgement::No,
        },
        ("", "nodes", "status") => yes(own && matches!(verb, "get" | "update" | "patch")),
        ("", "pods", "") => match verb {
            "get" | "delete" => Judgement::IfOwnPod,
            "list" | "watch" => yes(selects(asked, "spec.nodeName", node)),
            _ => Judgement::No,
        },
        ("", "pods", "status") if matches!(verb, "get" | "update" | "patch") => Judgement::IfOwnPod,
        ("", "pods", "eviction") if verb == "create" => Judgement::IfOwnPod,
        ("coordination.k8s.io", "leases", "") => match verb {
            // A new Lease is named in its body.
            "create" => yes(asked.namespace == LEASES),
            "get" | "update" | "patch" | "delete" => yes(asked.namespace == LEASES && own),
            _ => Judgement::No,
        },
        ("" | "events.k8s.io", "events", "") => yes(matches!(verb, "create" | "update" | "patch")),
        ("", "configmaps", "") if verb == "get" => Judgement::IfUsed(Used::ConfigMap),
        ("", "secrets", "") if verb == "get" => Judgement::IfUsed(Used::Secret),
        ("", "persistentvolumeclaims", "") if verb == "get" => Judgement::IfUsed(Used::Claim),
        ("", "persistentvolumes", "") if verb == "get" => Judgement::IfClaimed,
        ("", "serviceaccounts", "token") if verb == "create" => Judgement::IfUsed(Used::ServiceAccount),
        // Its own certificates; what becomes of them is decided elsewhere.
        ("certificates.k8s.io", "certificatesigningrequests", "") => yes(reads || verb == "create"),
        // Agents also do what upstream's proxies do.
        ("", "services", "") | ("discovery.k8s.io", "endpointslices", "") => yes(reads),
        ("authentication.k8s.io", "tokenreviews", "") => yes(verb == "create"),
        ("authorization.k8s.io", "subjectaccessreviews" | "localsubjectaccessreviews", "") => yes(verb == "create"),
        _ => Judgement::No,
    }
}

/// Whether a list or watch asks only for objects with `label` equal to the node's name.
fn selects(asked: &ResourceAttributes, label: &str, node: &str) -> bool {
    let Some(kind) = kinds::by_resource(&asked.group, "v1", &asked.resource) else { return false };
    FieldSelector::parse(kind, &asked.field_selector)
        .is_ok_and(|selector| selector.terms.iter().any(|(field, equals, value)| field == label && *equals && value == node))
}

async fn claim_of_volume(authorizer: &Authorizer, volume: &str) -> Outcome<Option<(String, String)>> {
    let Some(kind) = kinds::by_kind("v1", "PersistentVolume") else { return Ok(None) };
    let Some(volume) = lookup::find(&authorizer.storage, kind, None, volume).await? else { return Ok(None) };
    let claim = &volume.object["spec"]["claimRef"];
    Ok(claim["namespace"].as_str().zip(claim["name"].as_str()).map(|(namespace, name)| (namespace.to_owned(), name.to_owned())))
}

/// Refuses a node the change of another's Pod. Its request was allowed by a name, which may be another Pod's when its body has come.
pub(crate) fn check_own(by: &Identity, kind: &Kind, stored: &Value) -> Outcome<()> {
    match node_name(by) {
        Some(node) if KindStrategy::for_kind(kind).node_restriction == Some(NodeRestriction::Pod) && stored["spec"]["nodeName"] != node => {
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

/// Refuses what a node writes about others: its body names another node, or labels and taints that are not the node's to set. `old` is None
/// for a new object.
pub(crate) fn check_write(by: &Identity, kind: &Kind, old: Option<&Value>, new: &Value) -> Outcome<()> {
    let Some(node) = node_name(by) else { return Ok(()) };
    let refuse = |why: String| Err(Status::forbidden(kind, meta::name(new), &why).into());
    match KindStrategy::for_kind(kind).node_restriction {
        Some(NodeRestriction::Node) if meta::name(new) != node => {
            refuse(format!("node {node:?} is not allowed to modify node {:?}", meta::name(new)))
        }
        Some(NodeRestriction::Node) => {
            let empty = Default::default();
            let before = old.and_then(meta::labels).unwrap_or(&empty);
            let after = meta::labels(new).unwrap_or(&empty);
            let changed =
                before.keys().chain(after.keys()).find(|label| !node_labels::may_set(label) && before.get(label) != after.get(label));
            if let Some(label) = changed {
                return refuse(format!("is not allowed to modify labels: {label}"));
            }
            if old.is_some_and(|old| old["spec"]["taints"] != new["spec"]["taints"]) {
                return refuse(format!("node {node:?} is not allowed to modify taints"));
            }
            // With an owner that is not there the garbage collector would delete it, and it could come back with taints of its choice.
            if old.map_or(&Value::Null, |old| &old["metadata"]["ownerReferences"]) != &new["metadata"]["ownerReferences"] {
                return refuse(format!("node {node:?} is not allowed to modify ownerReferences"));
            }
            Ok(())
        }
        // Labels decide which Services lead to a Pod, and who owns it.
        Some(NodeRestriction::Pod) if old.is_some_and(|old| !same_labels(old, new)) => {
            refuse(format!("node {node:?} cannot update labels through pod status"))
        }
        // It could read the Pod's Secrets again. An agent that did not know of the end keeps the phase once its watch shows it.
        Some(NodeRestriction::Pod) if old.is_some_and(says_ended) && !says_ended(new) => {
            refuse(format!("node {node:?} cannot bring back a pod that has ended"))
        }
        Some(NodeRestriction::Lease) if meta::namespace(new) == LEASES && meta::name(new) != node => {
            refuse("can only access node lease with the same name as the requesting node".to_owned())
        }
        _ => Ok(()),
    }
}

/// No labels are the same as an empty map of them.
fn same_labels(old: &Value, new: &Value) -> bool {
    let labels = |object| meta::labels(object).filter(|labels| !labels.is_empty());
    labels(old) == labels(new)
}

/// A node asks for tokens of its Pods only: each is bound to the Pod, and so ends with it.
pub(crate) fn may_request_token(by: &Identity, accounts: &Kind, account: &str, reference: &Value) -> Outcome<()> {
    let absent = |field: &str| reference[field].as_str().is_none_or(str::is_empty);
    let why = if node_name(by).is_none() {
        return Ok(());
    } else if reference["apiVersion"] != "v1" || reference["kind"] != "Pod" || absent("name") {
        "node requested token not bound to a pod"
    } else if absent("uid") {
        "node requested token with a pod binding without a uid"
    } else {
        return Ok(());
    };
    Err(Status::forbidden(accounts, account, why).into())
}

/// The Pod that a node's token is bound to must be its own, and mount a token for this very audience (none: the API server). Else a node
/// that somebody has taken over could speak for its Pods' accounts to everybody who trusts our tokens.
pub(crate) fn may_bind_token(by: &Identity, accounts: &Kind, account: &str, pod: &Value, audiences: &Value) -> Outcome<()> {
    let Some(node) = node_name(by) else { return Ok(()) };
    let refuse = |why: &str| Err(Status::forbidden(accounts, account, why).into());
    if pod["spec"]["nodeName"] != node {
        return refuse("node requested token bound to a pod scheduled on a different node");
    }
    let audience = match audiences.as_array().map(Vec::as_slice) {
        None | Some([]) => "",
        Some([one]) => one.as_str().unwrap_or_default(),
        Some(_) => return refuse("node may only request 0 or 1 audiences"),
    };
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let mounted = volumes.filter_map(|volume| volume["projected"]["sources"].as_array()).flatten().any(|source| {
        let token = &source["serviceAccountToken"];
        token.is_object() && token["audience"].as_str().unwrap_or_default() == audience
    });
    if mounted { Ok(()) } else { refuse(&format!("audience {audience:?} not found in pod spec volume")) }
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::identity::NODES_GROUP;

    #[test]
    fn table_of_judgements() {
        use Judgement::{IfClaimed, IfOwnPod, IfUsed, No, Yes};
        // verb, group, resource[/sub], namespace, name, field selector, judgement
        let cases = [
            ("create", "", "nodes", "", "", "", Yes),
            ("get", "", "nodes", "", "me", "", Yes),
            ("get", "", "nodes", "", "other", "", Yes),
            ("update", "", "nodes", "", "other", "", No),
            ("delete", "", "nodes", "", "me", "", No),
            ("list", "", "nodes", "", "", "", Yes),
            ("create", "certificates.k8s.io", "certificatesigningrequests", "", "", "", Yes),
            ("update", "certificates.k8s.io", "certificatesigningrequests/approval", "", "r", "", No),
            ("watch", "", "nodes", "", "", "metadata.name=me", Yes),
            ("patch", "", "nodes/status", "", "me", "", Yes),
            ("patch", "", "nodes/status", "", "other", "", No),
            ("list", "", "pods", "", "", "", No),
            ("list", "", "pods", "", "", "spec.nodeName=other", No),
            ("list", "", "pods", "", "", "spec.nodeName!=me", No),
            ("list", "", "pods", "", "", "spec.nodeName=me", Yes),
            ("watch", "", "pods", "", "", "status.phase=Running,spec.nodeName=me", Yes),
            ("create", "", "pods", "n", "", "", No),
            ("get", "", "pods", "n", "p", "", IfOwnPod),
            ("delete", "", "pods", "n", "p", "", IfOwnPod),
            ("update", "", "pods", "n", "p", "", No),
            ("deletecollection", "", "pods", "n", "", "spec.nodeName=me", No),
            ("patch", "", "pods/status", "n", "p", "", IfOwnPod),
            ("create", "", "pods/exec", "n", "p", "", No),
            ("create", "", "pods/binding", "n", "p", "", No),
            ("get", "coordination.k8s.io", "leases", "kube-node-lease", "me", "", Yes),
            ("get", "coordination.k8s.io", "leases", "kube-node-lease", "other", "", No),
            ("update", "coordination.k8s.io", "leases", "kube-system", "me", "", No),
            ("create", "", "events", "n", "", "", Yes),
            ("list", "", "events", "n", "", "", No),
            ("get", "", "secrets", "n", "s", "", IfUsed(Used::Secret)),
            ("list", "", "secrets", "n", "", "", No),
            ("get", "", "configmaps", "n", "c", "", IfUsed(Used::ConfigMap)),
            ("get", "", "persistentvolumes", "", "v", "", IfClaimed),
            ("create", "", "serviceaccounts/token", "n", "a", "", IfUsed(Used::ServiceAccount)),
            ("watch", "", "services", "", "", "", Yes),
            ("watch", "discovery.k8s.io", "endpointslices", "", "", "", Yes),
            ("update", "discovery.k8s.io", "endpointslices", "n", "s", "", No),
            ("get", "batch", "jobs", "n", "j", "", No),
            ("create", "rbac.authorization.k8s.io", "clusterrolebindings", "", "", "", No),
        ];
        for (verb, group, resource, namespace, name, fields, expected) in cases {
            let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
            let asked = ResourceAttributes {
                verb: verb.into(),
                group: group.into(),
                resource: resource.into(),
                subresource: subresource.into(),
                namespace: namespace.into(),
                name: name.into(),
                field_selector: fields.into(),
            };
            assert_eq!(judge("me", &asked), expected, "{verb} {resource}/{subresource} {namespace}/{name} {fields}");
        }
    }

    #[test]
    fn tokens_are_those_that_the_pod_mounts() {
        let Some(accounts) = kinds::by_kind("v1", "ServiceAccount") else { panic!("kinds") };
        let pod = |audiences: &[Value]| {
            let source = |audience: &Value| json!({"serviceAccountToken": {"path": "t", "audience": audience}});
            let sources: Vec<Value> = audiences.iter().map(source).collect();
            json!({"spec": {"nodeName": "me", "volumes": [{"secret": {"secretName": "s"}}, {"projected": {"sources": sources}}]}})
        };
        let (me, ann) = (Identity::new("system:node:me", &[NODES_GROUP]), Identity::new("ann", &[]));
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
        for (pod, audiences, fine) in cases {
            assert_eq!(may_bind_token(&me, accounts, "a", pod, &audiences).is_ok(), fine, "{pod} {audiences}");
            assert!(may_bind_token(&ann, accounts, "a", pod, &audiences).is_ok(), "others are judged by their roles");
        }
    }

    #[test]
    fn table_of_writes() {
        let me = Identity::new("system:node:me", &[NODES_GROUP]);
        let fake = Identity::new("system:node:me", &[]);
        assert_eq!((node_name(&me), node_name(&fake), node_name(&Identity::new("system:node:", &[NODES_GROUP]))), (Some("me"), None, None));
        let Some((nodes, leases)) = kinds::by_kind("v1", "Node").zip(kinds::by_kind("coordination.k8s.io/v1", "Lease")) else {
            panic!("kinds")
        };
        let Some(pods) = kinds::by_kind("v1", "Pod") else { panic!("kinds") };
        let pod = |labels: Value, phase: &str| json!({"metadata": {"name": "p", "labels": labels}, "status": {"phase": phase}});
        let node =
            |name: &str, labels: Value, taints: Value| json!({"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}});
        let plain = || node("me", json!({"a": "b"}), Value::Null);
        let cases = [
            (nodes, None, plain(), true),
            (nodes, None, node("other", json!({}), Value::Null), false),
            (nodes, None, node("me", json!({}), json!([{"key": "k"}])), true),
            (nodes, Some(plain()), node("me", json!({"a": "c"}), Value::Null), true),
            (nodes, Some(plain()), node("me", json!({}), json!([{"key": "k"}])), false),
            (nodes, None, node("me", json!({"node-restriction.kubernetes.io/x": "y"}), Value::Null), false),
            (nodes, None, node("me", json!({"sub.node-restriction.kubernetes.io/x": "y"}), Value::Null), false),
            (nodes, Some(plain()), node("me", json!({"a": "b", "node-role.kubernetes.io/master": ""}), Value::Null), false),
            (nodes, Some(plain()), node("me", json!({"a": "b", "x.k8s.io/zone": "1"}), Value::Null), false),
            (
                nodes,
                Some(plain()),
                node("me", json!({"a": "b", "kubernetes.io/os": "linux", "node.kubernetes.io/x": "y"}), Value::Null),
                true,
            ),
            (nodes, Some(plain()), node("me", json!({"a": "b", "notkubernetes.io/x": "y"}), Value::Null), true),
            (nodes, Some(plain()), json!({"metadata": {"name": "me", "labels": {"a": "b"}, "ownerReferences": [{"uid": "1"}]}}), false),
            (pods, Some(pod(json!({"a": "b"}), "Pending")), pod(json!({"a": "b"}), "Running"), true),
            (pods, Some(pod(Value::Null, "Pending")), pod(json!({}), "Running"), true),
            (pods, Some(pod(json!({"a": "b"}), "Pending")), pod(json!({"a": "c"}), "Pending"), false),
            (pods, Some(pod(json!({"a": "b"}), "Pending")), pod(Value::Null, "Pending"), false),
            (pods, Some(pod(Value::Null, "Pending")), pod(json!({"a": "b"}), "Pending"), false),
            (pods, Some(pod(Value::Null, "Succeeded")), pod(Value::Null, "Running"), false),
            (pods, Some(pod(Value::Null, "Failed")), pod(Value::Null, ""), false),
            (pods, Some(pod(Value::Null, "Failed")), pod(Value::Null, "Failed"), true),
            (leases, None, json!({"metadata": {"name": "me", "namespace": LEASES}}), true),
            (leases, None, json!({"metadata": {"name": "other", "namespace": LEASES}}), false),
        ];
        for (kind, old, new, fine) in cases {
            assert_eq!(check_write(&me, kind, old.as_ref(), &new).is_ok(), fine, "{new}");
            assert!(check_write(&fake, kind, old.as_ref(), &new).is_ok(), "others are judged by their roles");
        }
    }
}
