//! Restricts the objects in a namespace that belongs to a Unix account (spec/team.md).
//!
//! The rules for the specs of Pods and claims ignore the requester, because controllers write for
//! members. An update is checked only if it changes what the rules read, so that status writes and
//! deletions always proceed.

use piecework_api::{admission::runtime_class, gang, kinds, meta, owner::GroupKind};
use piecework_batch_api::{
    items::batch,
    team::{self, ACCOUNT_ANNOTATION, AccountId},
};
use piecework_json::Value;

use crate::{
    admission::{AdmissionReview, limit_ranges, priorities},
    authn::team::build_identity,
    error::ApiResult,
    storage::{lookup, served_kinds},
    strategy::{KindStrategy, PodSecurity},
};

/// The Pod annotations by which the Job controller describes a Pod to the scheduler.
const CONTROLLER_ANNOTATIONS: [&str; 4] = [
    gang::MIN_COUNT_ANNOTATION,
    batch::BATCH_INDEXES_ANNOTATION,
    batch::BATCH_SLICE_ANNOTATION,
    batch::ITEM_TIMEOUT_ANNOTATION,
];

/// Returns the account of the request's namespace. A malformed one denies the write.
pub(crate) async fn find_account(review: &AdmissionReview<'_>) -> ApiResult<Option<AccountId>> {
    let namespace = review.find_namespace().await?;
    parse_account(review, namespace.as_ref().and_then(team::read_annotation))
}

fn parse_account(review: &AdmissionReview<'_>, text: Option<&str>) -> ApiResult<Option<AccountId>> {
    text.map(str::parse::<AccountId>).transpose().map_err(|error| {
        review.forbid(&format!("the namespace's annotation {ACCOUNT_ANNOTATION}: {error}"))
    })
}

fn reject_any(
    review: &AdmissionReview<'_>,
    account: &AccountId,
    violations: &[String],
) -> ApiResult<()> {
    if violations.is_empty() {
        return Ok(());
    }
    let violations = violations.join("; ");
    Err(review.forbid(&format!("not allowed for the account {}: {violations}", account.name)))
}

/// Copies the namespace's account to a new object, and returns it.
pub(crate) async fn annotate(
    review: &AdmissionReview<'_>,
    object: &mut Value,
) -> ApiResult<Option<AccountId>> {
    let account = find_account(review).await?;
    if let Some(account) = &account {
        object["metadata"]["annotations"][ACCOUNT_ANNOTATION] = Value::from(account.to_string());
    } else if team::read_annotation(object).is_some() {
        return Err(review.forbid(&format!(
            "this namespace belongs to no account; remove the annotation {ACCOUNT_ANNOTATION}"
        )));
    }
    Ok(account)
}

/// Refuses to give an account a namespace with others' Pods, which it could enter with `exec`.
pub(crate) async fn check_namespace(
    review: &AdmissionReview<'_>,
    namespace: &Value,
) -> ApiResult<()> {
    let account = team::read_annotation(namespace);
    if account.is_some() && meta::name(namespace) == team::policy::NAMESPACE {
        return Err(review.forbid("it holds the team's policy, and cannot belong to an account"));
    }
    if account != review.old.and_then(team::read_annotation)
        && parse_account(review, account)?.is_some()
        && review.old.is_some()
    {
        let name = Some(meta::name(namespace));
        let pods = lookup::list_objects(&review.admission.storage, "v1", "Pod", name).await?;
        if pods.iter().any(|pod| team::read_annotation(&pod.object) != account) {
            return Err(review.forbid(&format!(
                "its Pods are not confined to that account; delete them before setting \
                 {ACCOUNT_ANNOTATION}"
            )));
        }
    }
    Ok(())
}

fn check_annotation(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    if review.old.is_some_and(|old| team::read_annotation(old) != team::read_annotation(object)) {
        return Err(review.forbid(&format!("the annotation {ACCOUNT_ANNOTATION} is immutable")));
    }
    Ok(())
}

pub(crate) async fn confine_pod(review: &AdmissionReview<'_>, pod: &mut Value) -> ApiResult<()> {
    let Some(account) = annotate(review, pod).await? else { return Ok(()) };
    team::confine(&mut pod["spec"], &account);
    team::raise_requests(&mut pod["spec"]);
    // Reject the Pod here. Otherwise validation would blame `hostUsers`, which `confine` has added.
    reject_any(review, &account, &team::check_confinement(pod, &account))
}

pub(crate) fn default_requests(pod: &mut Value) {
    if team::read_annotation(pod).is_some() {
        team::default_requests(&mut pod["spec"]);
    }
}

pub(crate) async fn check_pod(review: &AdmissionReview<'_>, pod: &Value) -> ApiResult<()> {
    check_annotation(review, pod)?;
    let Some(Ok(account)) = team::read_annotation(pod).map(str::parse::<AccountId>) else {
        return Ok(());
    };
    let mut violations = find_forged_owners(review, pod).await?;
    if review.changes(pod, "/spec") || review.changes(pod, "/metadata/annotations") {
        violations.extend(check_fields(review, pod, &account));
        // Only new violations count. A scheduled Pod has a `nodeName`, which a member may not set.
        let existing = review.old.map(|old| check_fields(review, old, &account));
        let existing = existing.unwrap_or_default();
        violations.retain(|violation| !existing.contains(violation));
    }
    let reserved = find_controller_fields(pod, review.old);
    if !reserved.is_empty() && !review.is_from_administrator().await? {
        violations.extend(reserved);
    }
    if review.old.is_none() {
        violations.extend(find_missing_grants(review, pod, &account).await?);
    }
    reject_any(review, &account, &violations)
}

/// Rejects a workload whose Pods would be rejected.
pub(crate) async fn check_template(review: &AdmissionReview<'_>, object: &Value) -> ApiResult<()> {
    if let Some(PodSecurity::Template(pointer)) = KindStrategy::for_kind(review.kind).pod_security
        && review.changes(object, pointer)
        && let Some(mut pod) = object.pointer(pointer).cloned()
        && let Some(account) = find_account(review).await?
    {
        team::confine(&mut pod["spec"], &account);
        let mut violations = check_fields(review, &pod, &account);
        violations.extend(find_controller_fields(&pod, None));
        violations.extend(find_missing_grants(review, &pod, &account).await?);
        meta::set_annotation(&mut pod, ACCOUNT_ANNOTATION, Some(&account.to_string()));
        violations.extend(limit_ranges::find_template_violations(review, pod).await?);
        return reject_any(review, &account, &violations);
    }
    Ok(())
}

fn check_fields(review: &AdmissionReview<'_>, pod: &Value, account: &AccountId) -> Vec<String> {
    let namespace = review.namespace.unwrap_or_default();
    [team::check_confinement(pod, account), team::check_queueing(pod, namespace)].concat()
}

/// Describes the changes that only the Job controller may make. With them, any Pod could join a
/// partly placed gang, which goes ahead of the queue.
fn find_controller_fields(pod: &Value, old: Option<&Value>) -> Vec<String> {
    let read_job = |pod: &Value| {
        meta::controller(pod)
            .filter(|owner| GroupKind::JOB.matches_json(owner))
            .map(|job| job["uid"].clone())
    };
    let mut violations = Vec::new();
    if read_job(pod).is_some() && read_job(pod) != old.and_then(read_job) {
        violations.push("ownerReferences must not name a Job as the controller".to_owned());
    }
    for key in CONTROLLER_ANNOTATIONS {
        let before = old.and_then(|old| old["metadata"]["annotations"].get(key));
        if pod["metadata"]["annotations"].get(key) != before {
            violations.push(format!("the annotation {key} is reserved for the Job controller"));
        }
    }
    violations
}

async fn find_missing_grants(
    review: &AdmissionReview<'_>,
    pod: &Value,
    account: &AccountId,
) -> ApiResult<Vec<String>> {
    let member = build_identity(account);
    let priority = priorities::find_raised_class(review, pod).await?;
    let mut violations = Vec::new();
    for (field, group, resource, class) in [
        ("priorityClassName", "scheduling.k8s.io", "priorityclasses", priority),
        ("runtimeClassName", "node.k8s.io", "runtimeclasses", runtime_class::class_name(pod)),
    ] {
        if let Some(class) = class
            && !review.may_use(&member, group, resource, class).await?
        {
            violations.push(format!(
                "{field} {class} has not been granted (ask an administrator for the verb \"use\" \
                 on {resource}/{class})"
            ));
        }
    }
    Ok(violations)
}

/// The scheduler groups Pods by their owner's UID, so a forged one would join another's gang.
async fn find_forged_owners(review: &AdmissionReview<'_>, pod: &Value) -> ApiResult<Vec<String>> {
    let existing = review.old.and_then(|old| old["metadata"]["ownerReferences"].as_array());
    let mut violations = Vec::new();
    for reference in pod["metadata"]["ownerReferences"].as_array().into_iter().flatten() {
        let identify =
            |owner: &Value| ["apiVersion", "kind", "uid"].map(|field| owner[field].clone());
        if existing.is_some_and(|all| all.iter().any(|old| identify(old) == identify(reference))) {
            continue;
        }
        let [api_version, kind, name, uid] = ["apiVersion", "kind", "name", "uid"]
            .map(|field| reference[field].as_str().unwrap_or_default());
        let storage = &review.admission.storage;
        if storage.kinds.current().by_kind(api_version, kind).is_none() {
            Box::pin(served_kinds::refresh(storage)).await?;
        }
        let owner = match storage.kinds.current().by_kind(api_version, kind) {
            Some(kind) if kind.is_namespaced() => {
                lookup::find(storage, &kind, review.namespace, name).await?
            }
            _ => None,
        };
        if owner.is_none_or(|owner| meta::uid(&owner.object) != uid) {
            violations.push(format!(
                "ownerReferences names a {kind} {name} with UID {uid}, which this namespace lacks"
            ));
            break;
        }
    }
    Ok(violations)
}

/// Lets a claim name only a volume that is reserved for it.
pub(crate) async fn check_claim(review: &AdmissionReview<'_>, claim: &Value) -> ApiResult<()> {
    check_annotation(review, claim)?;
    let name = claim["spec"]["volumeName"].as_str().unwrap_or_default();
    if !name.is_empty()
        && review.changes(claim, "/spec/volumeName")
        && let Some(account) = find_account(review).await?
        && let Some(kind) = kinds::by_kind("v1", "PersistentVolume")
    {
        let volume = lookup::find(&review.admission.storage, kind, None, name).await?;
        let is_reserved = volume.is_some_and(|volume| {
            let holder = &volume.object["spec"]["claimRef"];
            holder["namespace"].as_str() == review.namespace && holder["name"] == meta::name(claim)
        });
        if !is_reserved {
            let violation = format!(
                "volumeName {name} is not reserved for this claim (ask an administrator to set the \
                 volume's claimRef)"
            );
            return reject_any(review, &account, &[violation]);
        }
    }
    Ok(())
}

/// A node port would capture the connections to another account's listener on that port.
pub(crate) async fn check_service(review: &AdmissionReview<'_>, service: &Value) -> ApiResult<()> {
    let Some(kind @ ("NodePort" | "LoadBalancer")) = service["spec"]["type"].as_str() else {
        return Ok(());
    };
    let violation =
        format!("type {kind} takes a port of every node (use ClusterIP and kubectl port-forward)");
    require_administrator(review, service, violation).await
}

pub(crate) async fn check_budget(review: &AdmissionReview<'_>, budget: &Value) -> ApiResult<()> {
    let violation = "a PodDisruptionBudget would block drains and shift preemption to other \
         members (ask an administrator to create it)";
    require_administrator(review, budget, violation.into()).await
}

async fn require_administrator(
    review: &AdmissionReview<'_>,
    object: &Value,
    violation: String,
) -> ApiResult<()> {
    if review.changes(object, "/spec")
        && let Some(account) = find_account(review).await?
        && !review.is_from_administrator().await?
    {
        return reject_any(review, &account, &[violation]);
    }
    Ok(())
}
