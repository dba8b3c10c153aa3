//! Finds what a hook needs, but would lack under Helm or Argo CD.
//!
//! A run creates objects earlier than those tools and deletes no hooks, so it would not notice.

use piecework_client::untyped::Failure;
use piecework_explain::{Blocker, Cause};
use piecework_jobs::object::fields::is_job;

use super::annotations::{OrderAnnotations, parse_all};
use crate::{
    document::Document,
    fields::items,
    filter::needs::selects,
    finding::Finding,
    services::{hosts, is_service},
};

type Annotated<'a> = (&'a Document, &'a OrderAnnotations);

/// Returns a finding for each object that a hook, or a Job of a wave, would not find.
pub fn find_unmet(documents: &[Document]) -> Result<Vec<Finding>, Failure> {
    let orders = parse_all(documents)?;
    let mut findings = Vec::new();
    for (index, hook @ (job, order)) in documents.iter().zip(&orders).enumerate() {
        // A hook of an upgrade or deletion finds the installed release.
        let is_ordered = (order.is_hook || order.has_weight) && order.skip_reason.is_none();
        if !is_job(&job.object) || !is_ordered {
            continue;
        }
        let all = Vec::from_iter(documents.iter().zip(&orders));
        let present = Vec::from_iter(
            all.iter().filter(|other| exists_for(**other, hook)).map(|(other, _)| *other),
        );
        for (other, other_order) in all {
            // A chart may define an object twice, once as a hook.
            let is_same = |twin: &&Document| twin.title() == other.title() && is_near(twin, other);
            if !present.iter().any(is_same) && needs(job, other, &present) {
                let blocker = describe(order, (other, other_order));
                findings.push(Finding { document: index, blocker });
            }
        }
    }
    Ok(findings)
}

/// Returns whether the deployment tool has `other` in place while it runs the hook.
fn exists_for((other, order): Annotated, (job, hook): Annotated) -> bool {
    // What is not from the hook's chart stands for the cluster that it is installed on.
    if find_chart(other) != find_chart(job) {
        return true;
    }
    if order.is_helm_hook && order.phases.is_empty() {
        return false;
    }
    if order.rank.phase != hook.rank.phase && !order.is_temporary {
        return order.rank.phase < hook.rank.phase;
    }
    // Helm sorts hooks of equal weight by name, whatever their kinds.
    let name = if order.is_helm_hook && hook.is_helm_hook { other.name() } else { "" };
    (order.rank.weight, name) <= (hook.rank.weight, job.name())
        && (!order.is_temporary || order.phases.contains(&hook.rank.phase))
}

fn find_chart(document: &Document) -> Option<String> {
    document.origin.locate("")?.template?.split('/').next().map(str::to_owned)
}

fn is_near(left: &Document, right: &Document) -> bool {
    left.namespace().zip(right.namespace()).is_none_or(|(left, right)| left == right)
}

/// Returns whether `job` depends on `other`, directly or through the objects that are `present`.
fn needs(job: &Document, other: &Document, present: &[&Document]) -> bool {
    let name = other.name();
    let pod = &job.object["spec"]["template"]["spec"];
    let references = hosts::list_references(&job.object);
    let connects_to = |host: &str| {
        hosts::names_host(&job.object, host)
            || present.iter().any(|Document { object, .. }| {
                references.iter().any(|used| used.matches(object) && used.names_host(object, host))
            })
    };
    let account = pod["serviceAccountName"].as_str().or(pod["serviceAccount"].as_str());
    let account = account.unwrap_or("default");
    let binds_account = |binding: &Document| {
        items(&binding.object["subjects"]).any(|subject| subject["name"] == account)
    };
    let mut bindings = present.iter().filter(|each| binds_account(each));
    match other.kind() {
        "Service" => connects_to(name),
        "StatefulSet" if connects_to(&format!("{name}-0")) => true,
        _ if is_service(&other.object) => {
            present.iter().any(|service| selects(service, other) && connects_to(service.name()))
        }
        // The hook may share its account with Pods that need further permissions.
        "RoleBinding" | "ClusterRoleBinding" => binds_account(other) && bindings.next().is_none(),
        "Role" | "ClusterRole" => bindings.any(|each| each.object["roleRef"]["name"] == name),
        _ if !is_near(job, other) => false,
        "Namespace" => job.namespace() == Some(name),
        "ServiceAccount" => name == account && name != "default",
        "PriorityClass" => pod["priorityClassName"] == name,
        "RuntimeClass" => pod["runtimeClassName"] == name,
        "PersistentVolumeClaim" => items(&pod["volumes"])
            .any(|volume| volume["persistentVolumeClaim"]["claimName"] == name),
        "Secret" if items(&pod["imagePullSecrets"]).any(|secret| secret["name"] == name) => true,
        _ => references.iter().any(|used| used.matches(&other.object) && !used.is_optional),
    }
}

fn describe(hook: &OrderAnnotations, (other, order): Annotated) -> Blocker {
    let tool = if hook.is_helm_hook { "Helm" } else { "the deployment tool" };
    let (event, help) = match order.is_temporary && order.rank.phase < hook.rank.phase {
        true => ("deletes before", "remove hook-succeeded from that object's deletion policy"),
        false => (
            "creates only after",
            "give that object the same hook and a lower weight or wave, or run the Job later, \
             such as post-install",
        ),
    };
    let message = format!("it needs {}, which {tool} {event} this hook", other.title());
    Blocker::new(Cause::Rejected, "metadata.annotations", message).with_remedy(help, [])
}
