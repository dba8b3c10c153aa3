//! Computes the status of a PodDisruptionBudget (API reference, PodDisruptionBudget).
//!
//! Evictions are handled by the API server, which decrements `disruptionsAllowed` and adds the Pod
//! to `disruptedPods` in one transaction.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        core::v1::Pod,
        policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus},
    },
    apimachinery::pkg::{
        apis::meta::v1::{Condition, LabelSelector, OwnerReference, Time},
        util::intstr::IntOrString,
    },
};
use piecework_api::pod::is_ready;

use crate::ownership;

/// How long to wait for an evicted Pod's deletion before counting it as healthy again.
pub const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The condition type that indicates whether evictions are allowed.
pub const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// The result of reconciling a PodDisruptionBudget.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    /// The status to write, or `None` if it is up to date.
    pub status: Option<PodDisruptionBudgetStatus>,
    /// When the next entry of `disruptedPods` expires.
    pub requeue_at: Option<Timestamp>,
    /// Why the budget could not be computed. If set, no disruptions are allowed.
    pub error: Option<String>,
    /// A warning if the budget needs a replica count but its Pods have no controller.
    pub unmanaged_warning: Option<String>,
}

/// The requested size of the workload that a Pod belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadScale {
    /// Identifies the workload, which counts once however many Pods it has.
    pub uid: String,
    pub replicas: i32,
}

/// Computes the status of `budget` from the Pods that match its selector. `find_scale` resolves a
/// Pod's controller reference.
pub fn reconcile(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    find_scale: impl Fn(&OwnerReference) -> Result<WorkloadScale, String>,
    now: Timestamp,
) -> Plan {
    let old = budget.status.clone().unwrap_or_default();
    let generation = budget.metadata.generation;
    let (disrupted, requeue_at) = find_pending_disruptions(&old, pods, now);
    let counted = compute_pod_counts(budget, pods, find_scale);
    let mut status = PodDisruptionBudgetStatus {
        disrupted_pods: disrupted,
        observed_generation: generation,
        ..old.clone()
    };
    let (reason, error) = match counted {
        Err(error) => {
            status.disruptions_allowed = Some(0);
            ("SyncFailed", Some(error))
        }
        Ok((expected, desired)) => {
            let current =
                saturate_to_i32(pods.iter().filter(|pod| is_healthy(pod, &status)).count());
            let allowed = if expected > 0 { (current - desired).max(0) } else { 0 };
            status.current_healthy = Some(current);
            status.expected_pods = Some(expected);
            status.desired_healthy = Some(desired);
            status.disruptions_allowed = Some(allowed);
            (if allowed > 0 { "SufficientPods" } else { "InsufficientPods" }, None)
        }
    };
    set_condition(&mut status, reason, error.as_deref().unwrap_or_default(), generation, now);
    let has_unmanaged = pods.iter().any(|pod| ownership::controller(&pod.metadata).is_none());
    let unmanaged_warning = budget.spec.as_ref().filter(
        |spec| error.is_none() && has_unmanaged && needs_scale(spec)
    ).map(|spec| {
        format!(
            "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. \
             As a result, the status of the PDB cannot be calculated correctly, which may result \
             in undefined behavior. To account for these pods please set \".spec.minAvailable\" \
             field of the PDB to an integer value.",
            format_selector(spec.selector.as_ref())
        )
    });
    Plan {
        status: (budget.status.as_ref() != Some(&status)).then_some(status),
        requeue_at,
        error,
        unmanaged_warning,
    }
}

/// Returns `true` if the budget is relative to the scale of its Pods' workloads.
pub fn needs_scale(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// Formats a selector as upstream's Events do.
fn format_selector(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels: String = selector
        .match_labels
        .iter()
        .flatten()
        .map(|(key, value)| format!("{key}: {value},"))
        .collect();
    let terms = selector.match_expressions.iter().flatten().map(|term| {
        let values = term.values.as_deref().unwrap_or_default().join(" ");
        format!(
            "LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},",
            term.key, term.operator
        )
    });
    let terms: String = terms.collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{terms}}},}}"
    )
}

/// Returns `(expectedPods, desiredHealthy)`.
fn compute_pod_counts(
    budget: &PodDisruptionBudget,
    pods: &[Arc<Pod>],
    find_scale: impl Fn(&OwnerReference) -> Result<WorkloadScale, String>,
) -> Result<(i32, i32), String> {
    let Some(spec) = &budget.spec else { return Ok((0, 0)) };
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(max_unavailable), _) => {
            let expected = compute_expected_scale(pods, find_scale)?;
            Ok((expected, (expected - resolve_int_or_percent(max_unavailable, expected)?).max(0)))
        }
        (None, Some(IntOrString::Int(min_available))) => {
            Ok((saturate_to_i32(pods.len()), *min_available))
        }
        (None, Some(min_available)) => {
            let expected = compute_expected_scale(pods, find_scale)?;
            Ok((expected, resolve_int_or_percent(min_available, expected)?))
        }
        (None, None) => Ok((0, 0)),
    }
}

/// Sums the scales of the Pods' workloads. Pods without a controller contribute zero.
fn compute_expected_scale(
    pods: &[Arc<Pod>],
    find_scale: impl Fn(&OwnerReference) -> Result<WorkloadScale, String>,
) -> Result<i32, String> {
    let mut scales = std::collections::BTreeMap::new();
    for owner in pods.iter().filter_map(|pod| ownership::controller(&pod.metadata)) {
        let scale = find_scale(owner)?;
        scales.insert(scale.uid, scale.replicas);
    }
    Ok(scales.into_values().fold(0, i32::saturating_add))
}

/// Returns the error for a controller whose scale was not found.
pub fn explain_missing_scale(owner: &OwnerReference) -> String {
    match piecework_api::kinds::by_kind(&owner.api_version, &owner.kind) {
        Some(kind) if kind.subresource("scale").is_some() => {
            format!("{} {:?} or its controller no longer exists", owner.kind, owner.name)
        }
        Some(kind) => {
            format!("{} does not implement the scale subresource", kind.qualified_resource())
        }
        None => format!("no matches for kind {:?} in version {:?}", owner.kind, owner.api_version),
    }
}

/// Resolves an integer or a percentage of `total`, rounding up.
fn resolve_int_or_percent(value: &IntOrString, total: i32) -> Result<i32, String> {
    match value {
        IntOrString::Int(number) => Ok(*number),
        IntOrString::String(text) => {
            let percent: i64 = text
                .strip_suffix('%')
                .and_then(|digits| digits.parse().ok())
                .ok_or_else(|| format!("invalid percentage {text:?}"))?;
            Ok(i32::try_from(
                (percent * i64::from(total)).div_euclid(100)
                    + i64::from((percent * i64::from(total)).rem_euclid(100) != 0),
            )
            .unwrap_or(i32::MAX))
        }
    }
}

fn saturate_to_i32(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn is_healthy(pod: &Pod, status: &PodDisruptionBudgetStatus) -> bool {
    let disrupted = pod.metadata.name.as_ref().is_some_and(|name| {
        status.disrupted_pods.as_ref().is_some_and(|pods| pods.contains_key(name))
    });
    !disrupted && pod.metadata.deletion_timestamp.is_none() && is_ready(pod)
}

type DisruptedPods = Option<std::collections::BTreeMap<String, Time>>;

/// Returns the unexpired `disruptedPods` entries whose Pod still awaits deletion, and the next
/// expiry.
fn find_pending_disruptions(
    old: &PodDisruptionBudgetStatus,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (DisruptedPods, Option<Timestamp>) {
    let expiry = |time: &Time| time.0.saturating_add(DELETION_TIMEOUT).unwrap_or(Timestamp::MAX);
    let awaits_deletion = |name: &str| {
        pods.iter().any(|pod| {
            pod.metadata.name.as_deref() == Some(name) && pod.metadata.deletion_timestamp.is_none()
        })
    };
    let pending: std::collections::BTreeMap<String, Time> = old
        .disrupted_pods
        .iter()
        .flatten()
        .filter(|(name, time)| awaits_deletion(name) && expiry(time) > now)
        .map(|(name, time)| (name.clone(), time.clone()))
        .collect();
    let next_expiry = pending.values().map(expiry).min();
    ((!pending.is_empty()).then_some(pending), next_expiry)
}

fn set_condition(
    status: &mut PodDisruptionBudgetStatus,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) {
    let value = if status.disruptions_allowed > Some(0) { "True" } else { "False" };
    let conditions = status.conditions.get_or_insert_default();
    let old = conditions
        .iter()
        .position(|condition| condition.type_ == DISRUPTION_ALLOWED)
        .map(|index| conditions.remove(index));
    let since =
        old.filter(|old| old.status == value).map_or(Time(now), |old| old.last_transition_time);
    conditions.push(Condition {
        type_: DISRUPTION_ALLOWED.into(),
        status: value.into(),
        reason: reason.into(),
        message: message.into(),
        observed_generation: generation,
        last_transition_time: since,
    });
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn reconcile(budget: &PodDisruptionBudget, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
        super::reconcile(budget, pods, |owner| Err(explain_missing_scale(owner)), now)
    }

    fn pod(name: &str, ready: bool, owner: bool, deleting: bool) -> Arc<Pod> {
        let owners = if owner {
            json!([{
                "apiVersion": "batch/v1",
                "kind": "Job",
                "name": "j",
                "uid": "u",
                "controller": true,
            }])
        } else {
            json!([])
        };
        let mut pod = json!({
            "metadata": {"name": name, "ownerReferences": owners},
            "status": {
                "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}],
            },
        });
        if deleting {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        Arc::new(piecework_codec::from_value(pod).unwrap())
    }

    fn budget(spec: Value, status: Value) -> PodDisruptionBudget {
        piecework_codec::from_value(
            json!({"metadata": {"name": "b", "generation": 3}, "spec": spec, "status": status}),
        )
        .unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn computes_status() {
        let three = || {
            vec![
                pod("a", true, true, false),
                pod("b", true, true, false),
                pod("c", false, true, false),
            ]
        };
        let unowned = || vec![pod("a", true, false, false)];
        // spec, Pods, (expected, desired, healthy, allowed), reason
        type Row = (Value, Vec<Arc<Pod>>, [i32; 4], &'static str);
        let rows: [Row; 9] = [
            (json!({}), three(), [0, 0, 2, 0], "InsufficientPods"),
            (json!({"minAvailable": 1}), three(), [3, 1, 2, 1], "SufficientPods"),
            (json!({"minAvailable": 2}), three(), [3, 2, 2, 0], "InsufficientPods"),
            (json!({"minAvailable": 0}), three(), [3, 0, 2, 2], "SufficientPods"),
            (
                json!({"minAvailable": 1}),
                vec![pod("a", true, true, true), pod("b", true, true, false)],
                [2, 1, 1, 0],
                "InsufficientPods",
            ),
            (json!({"minAvailable": 1}), vec![], [0, 1, 0, 0], "InsufficientPods"),
            (json!({"maxUnavailable": 1}), three(), [0, 0, 0, 0], "SyncFailed"),
            (json!({"minAvailable": "50%"}), three(), [0, 0, 0, 0], "SyncFailed"),
            (json!({"maxUnavailable": "50%"}), unowned(), [0, 0, 1, 0], "InsufficientPods"),
        ];
        for (spec, pods, expected, reason) in rows {
            let plan = reconcile(&budget(spec.clone(), Value::Null), &pods, at(100));
            let status = plan.status.unwrap();
            let actual = [
                status.expected_pods,
                status.desired_healthy,
                status.current_healthy,
                status.disruptions_allowed,
            ];
            assert_eq!(
                (
                    actual.map(Option::unwrap_or_default),
                    status.conditions.as_ref().unwrap()[0].reason.as_str()
                ),
                (expected, reason),
                "{spec}"
            );
            assert_eq!(status.observed_generation, Some(3));
            assert_eq!(
                plan.error.as_deref(),
                (reason == "SyncFailed")
                    .then_some("jobs.batch does not implement the scale subresource")
            );
            // An up-to-date status is not rewritten.
            let mut settled = budget(spec, Value::Null);
            settled.status = Some(status);
            assert_eq!(reconcile(&settled, &pods, at(200)).status, None);
        }
    }

    #[test]
    fn counts_each_workload_once() {
        let pods = [pod("a", true, true, false), pod("b", true, true, false)];
        let budget = budget(json!({"maxUnavailable": 2}), Value::Null);
        let scale = WorkloadScale { uid: "web".into(), replicas: 3 };
        let plan = super::reconcile(&budget, &pods, |_| Ok(scale.clone()), at(0));
        let status = plan.status.unwrap();
        assert_eq!((status.expected_pods, status.disruptions_allowed), (Some(3), Some(1)));
        assert_eq!(plan.unmanaged_warning, None);
    }

    #[test]
    fn warns_about_unmanaged_pods() {
        let selector = json!({
            "matchLabels": {"app": "x"},
            "matchExpressions": [{"key": "tier", "operator": "In", "values": ["a", "b"]}],
        });
        let warning_for = |spec: Value, controlled| {
            reconcile(&budget(spec, Value::Null), &[pod("a", true, controlled, false)], at(0))
                .unmanaged_warning
        };
        let warning =
            warning_for(json!({"maxUnavailable": 1, "selector": selector}), false).unwrap();
        let expected = "Pods selected by this PodDisruptionBudget (selector: \
             &LabelSelector{MatchLabels:map[string]string{app: \
             x,},MatchExpressions:[]LabelSelectorRequirement{LabelSelectorRequirement{Key:tier,Operator:In,Values:[a b],},},}) were found";
        assert!(warning.starts_with(expected), "{warning}");
        assert!(
            warning.ends_with(
                "please set \".spec.minAvailable\" field of the PDB to an integer value."
            ),
            "{warning}"
        );
        assert_eq!(
            (
                warning_for(json!({"minAvailable": 1}), false),
                warning_for(json!({"maxUnavailable": 1}), true)
            ),
            (None, None)
        );
    }

    #[test]
    fn eviction_counts_until_observed_or_expired() {
        let status = json!({
            "currentHealthy": 2,
            "desiredHealthy": 1,
            "disruptionsAllowed": 0,
            "expectedPods": 2,
            "disruptedPods": {"a": "1970-01-01T00:01:40Z", "gone": "1970-01-01T00:01:40Z"},
        });
        let pods = [pod("a", true, true, false), pod("b", true, true, false)];
        let plan = reconcile(&budget(json!({"minAvailable": 1}), status.clone()), &pods, at(150));
        let new = plan.status.unwrap();
        assert_eq!((new.current_healthy, new.disruptions_allowed), (Some(1), Some(0)));
        assert_eq!(new.disrupted_pods.unwrap().keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(plan.requeue_at, Some(at(220)));
        let late =
            reconcile(&budget(json!({"minAvailable": 1}), status), &pods, at(220)).status.unwrap();
        assert_eq!(
            (late.current_healthy, late.disruptions_allowed, late.disrupted_pods),
            (Some(2), Some(1), None)
        );
    }

    #[test]
    fn percentages_are_rounded_up() {
        for (text, total, expected) in [("50%", 3, 2), ("0%", 3, 0), ("100%", 7, 7), ("34%", 3, 2)]
        {
            assert_eq!(
                resolve_int_or_percent(&IntOrString::String(text.into()), total),
                Ok(expected),
                "{text} of {total}"
            );
        }
        assert!(resolve_int_or_percent(&IntOrString::String("half".into()), 3).is_err());
    }
}
