//! Chooses the nodes and the user of a `--host` Job that can run anywhere, because it brings its
//! files or finds them in a shared directory.

use std::collections::BTreeSet;

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm},
};
use piecework_api::node_labels::{HOST_PROCESSES_LABEL, ROOT_UID_LABEL};
use piecework_batch_api::extensions::SHARED_DIRECTORY_ANNOTATION;
use piecework_client::untyped::{Failure, Reporter};

use super::{
    capacity::count_slots,
    preflight::{HOST_REFUSED, find_boot_id, read_label},
};
use crate::{
    command::{build, caller::Caller, gang::uses_gang, host},
    object::{
        access::{find_annotation, job_spec, main_container_mut, pod_spec_mut},
        fields::{HOSTNAME_LABEL, uses_host, uses_upload},
    },
};

const NO_NODE_NOTE: &str = "the server has no node yet, so the Job waits for one";

/// Returns whether the Job is a host command that does not depend on the caller's machine.
pub(super) fn runs_anywhere(job: &Job) -> bool {
    let is_shared = find_annotation(job, SHARED_DIRECTORY_ANNOTATION) == Some("true");
    uses_host(job) && (uses_upload(job) || is_shared)
}

/// Restricts the Job to the nodes that can run it, and returns one of them unless the server has
/// none yet. `has_account` is set in a team member's namespace.
pub(super) fn restrict_nodes(
    job: &mut Job,
    mut nodes: Vec<Node>,
    caller: &Caller,
    has_account: bool,
    reporter: &dyn Reporter,
) -> Result<Option<Node>, Failure> {
    let must_wait = nodes.is_empty();
    let is_local = |node: &Node| find_boot_id(node) == Some(caller.boot_id.as_str());
    let read_owner = |node: &Node| read_label(node, ROOT_UID_LABEL).to_owned();
    let mut owners = BTreeSet::from(["0".to_owned()]);
    let mut requirements = Vec::new();
    if !has_account {
        nodes.retain(|node| read_label(node, HOST_PROCESSES_LABEL) == "true");
        requirements.push(require(HOST_PROCESSES_LABEL, vec!["true".into()]));
        owners.insert(caller.user.uid.to_string());
        if !must_wait && !nodes.iter().any(|node| owners.contains(&read_owner(node))) {
            // No node can run the Job as the caller, so it runs as the owner of a rootless node.
            // The affinity below keeps it off other nodes, where that default user would be root.
            owners = nodes.iter().map(read_owner).collect();
            pod_spec_mut(job).security_context = None;
            if let Some(context) = &mut main_container_mut(job).security_context {
                context.run_as_user = None;
            }
        }
    } else if !nodes.iter().any(is_local) {
        // The server fills in the account, whose IDs need not be those on this machine.
        pod_spec_mut(job).security_context = None;
    }
    nodes.retain(|node| owners.contains(&read_owner(node)));
    // A gang needs room for all its Pods at once.
    let pods = job_spec(job).parallelism.unwrap_or(1).unsigned_abs();
    let node = nodes
        .into_iter()
        .max_by_key(|node| (count_slots(job, node) >= pods, is_available(node), is_local(node)));
    if node.is_none() && !must_wait {
        return Err(Failure::usage(HOST_REFUSED));
    }
    requirements.push(require(ROOT_UID_LABEL, Vec::from_iter(owners)));
    let pod = pod_spec_mut(job);
    let affinity = pod.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    let required = affinity
        .required_during_scheduling_ignored_during_execution
        .get_or_insert(NodeSelector { node_selector_terms: vec![NodeSelectorTerm::default()] });
    // The manifest's own requirements stay. Those that an earlier submission added are replaced.
    for term in &mut required.node_selector_terms {
        let expressions = term.match_expressions.get_or_insert_default();
        expressions.retain(|each| ![HOST_PROCESSES_LABEL, ROOT_UID_LABEL].contains(&&*each.key));
        expressions.extend_from_slice(&requirements);
    }
    if uses_gang(job) {
        // Its members meet on the loopback address.
        let node = node.as_ref().ok_or_else(|| {
            Failure::usage("--gang with --host must choose its node now; start an agent first")
        })?;
        build::select_node(job, read_label(node, HOSTNAME_LABEL));
    }
    if must_wait {
        reporter.inform(NO_NODE_NOTE);
    }
    if !host::runs_as(job, caller) {
        // With the reference, a rerun would copy the earlier Job's variables for another account.
        host::set_secret(job, None);
        reporter.report(
            "this Job runs as an account of the nodes, without the variables of this shell; pass \
             them with --env",
        );
    }
    Ok(node)
}

fn require(label: &str, values: Vec<String>) -> NodeSelectorRequirement {
    NodeSelectorRequirement { key: label.into(), operator: "In".into(), values: Some(values) }
}

/// A node that is cordoned or not ready has a taint.
fn is_available(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.taints.as_ref()).is_none_or(Vec::is_empty)
}

#[cfg(test)]
mod tests {
    use piecework_client::untyped::Silent;
    use serde_json::json;

    use super::*;
    use crate::{
        command::caller::UnixUser,
        object::{access::pod_spec, fields::encode, requests::decode},
    };

    #[test]
    fn other_users_nodes_get_no_variables_and_nobody_becomes_root() {
        for (uid, root_allows_host, runs_as_caller, owners) in [
            (1000, "true", true, json!(["0", "1000"])),
            (1000, "false", false, json!(["7"])),
            (0, "true", true, json!(["0"])),
            (0, "false", false, json!(["7"])),
        ] {
            let caller =
                Caller { user: UnixUser { uid, ..UnixUser::default() }, ..Caller::default() };
            let nodes = [("0", root_allows_host), ("7", "true")].map(|(owner, allows_host)| {
                let labels = json!({ROOT_UID_LABEL: owner, HOST_PROCESSES_LABEL: allows_host});
                decode::<Node>(&json!({"metadata": {"labels": labels}})).unwrap()
            });
            let annotations = json!({"piecework.dev/command": "true"});
            let mut job: Job = decode(&json!({"metadata": {"annotations": annotations}})).unwrap();
            main_container_mut(&mut job).image =
                Some(piecework_batch_api::host_process::IMAGE.into());
            host::set_secret(&mut job, Some("earlier"));
            build::set_user(&mut job, &caller.user);
            restrict_nodes(&mut job, nodes.into(), &caller, false, &Silent).unwrap();
            let pod = encode(pod_spec(&job)).unwrap();
            assert_eq!(host::runs_as(&job, &caller), runs_as_caller);
            assert_eq!(host::find_secret(&job).is_some(), runs_as_caller);
            let required =
                &pod["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
            assert_eq!(required["nodeSelectorTerms"][0]["matchExpressions"][1]["values"], owners);
        }
    }

    #[test]
    fn chooses_a_node_that_fits_and_keeps_other_requirements() {
        let nodes = ["4", "3"].map(|cpus| {
            let labels = json!({ROOT_UID_LABEL: "0", HOST_PROCESSES_LABEL: "true", "cpus": cpus});
            let status = json!({"allocatable": {"cpu": cpus}});
            decode::<Node>(&json!({"metadata": {"labels": labels}, "status": status})).unwrap()
        });
        let term = json!({"matchExpressions": [{"key": "cpus", "operator": "Exists"}]});
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        let pod = json!({
            "containers": [{"name": "main", "resources": {"requests": {"cpu": "2"}}}],
            "affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": [term]}}},
        });
        let job = json!({"spec": {"parallelism": 2, "template": {"spec": pod}}});
        let mut job: Job = decode(&job).unwrap();
        for _ in 0..2 {
            let node = restrict_nodes(&mut job, nodes.to_vec(), &Caller::default(), false, &Silent)
                .unwrap();
            assert_eq!(read_label(&node.unwrap(), "cpus"), "4");
            let pod = encode(pod_spec(&job)).unwrap();
            let term = &pod["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"][0];
            assert_eq!(term["matchExpressions"].as_array().unwrap().len(), 3);
        }
    }
}
