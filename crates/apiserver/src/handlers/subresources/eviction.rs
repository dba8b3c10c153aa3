//! `pods/eviction` (spec/api.md 6.11): a deletion that PodDisruptionBudgets can refuse.
//!
//! In: an Eviction. Out: the Pod marked as disrupted and deleted, or 429 with the budget that is in the way. Never: a Pod let go without a
//! note in its budget, which counts it until the deletion is seen; a note about a Pod that stays: both are one transaction.

use std::sync::Arc;

use axum::body::Body;
use piecework_api::{
    kinds::{self, Kind},
    meta,
    selector::LabelSelector,
    status::{Cause, Status},
};
use piecework_json::{Value, json};
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use crate::{
    authz::nodes,
    codec::{body, response::Answer},
    error::{Failure, Outcome},
    handlers::{Exchange, HandlerState, delete_options, write_options},
    registry::{delete, update::MAX_WRITE_RETRIES},
    storage::{deletion::DeleteOptions, keys, lookup},
};

/// Evictions that one budget may have granted without the deletion being seen; beyond it the controller is not keeping up.
pub const MAX_DISRUPTED_PODS: usize = 2000;
/// When a client should ask again after a budget refused, in seconds.
pub const RETRY_AFTER_SECONDS: u32 = 10;
const BLOCKED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

pub(crate) async fn evict(exchange: &Exchange<'_>, namespace: &str, name: &str, content: Body) -> Outcome<Answer> {
    let query = write_options::read(&exchange.request.query, "CreateOptions")?;
    let bytes = exchange.throttle.read(content).await?;
    let (eviction, _) = body::parse(&exchange.request.headers, &bytes)?;
    if !matches!(eviction["kind"].as_str(), None | Some("" | "Eviction")) {
        return Err(Status::bad_request("the body of an eviction must be of kind Eviction").into());
    }
    let written = meta::name(&eviction);
    if !(written.is_empty() || written == name) {
        return Err(Status::bad_request("name in URL does not match name in Eviction object").into());
    }
    let mut options = match &eviction["deleteOptions"] {
        Value::Null => DeleteOptions::default(),
        written => delete_options::from_value(written)?,
    };
    options.dry_run |= query.dry_run;
    let Some(kind) = kinds::by_kind("v1", "Pod") else { return Err(Failure::PageNotFound) };
    let eviction = Eviction { exchange, kind, namespace, name };
    eviction.run(&options).await?;
    let status = piecework_json::to_value(Status::ok(201)).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Answer::created(status))
}

struct Eviction<'a> {
    exchange: &'a Exchange<'a>,
    kind: &'static Kind,
    namespace: &'a str,
    name: &'a str,
}

impl Eviction<'_> {
    fn state(&self) -> &HandlerState {
        self.exchange.state
    }

    /// Tries again when the Pod or its budget changed in between.
    async fn run(&self, options: &DeleteOptions) -> Outcome<()> {
        for _ in 0..=MAX_WRITE_RETRIES {
            let found = lookup::stored(&self.state().storage, self.kind, Some(self.namespace), self.name).await?;
            let pod = &found.object;
            nodes::check_own(&self.exchange.request.caller, self.kind, pod)?;
            // Before anything is charged: a refused eviction costs nothing.
            delete::check_preconditions(self.kind, self.name, options, pod)?;
            // Who looked at this Pod must not delete another one of its name.
            let exactly = DeleteOptions { uid: Some(meta::uid(pod).to_owned()), ..options.clone() };
            if piecework_api::pod::says_ended(pod) {
                // There is nothing to disrupt, as long as that is so.
                let as_seen = DeleteOptions { resource_version: Some(meta::resource_version(pod).to_owned()), ..exactly };
                match self.delete(&as_seen).await {
                    Err(Failure::Status(status)) if status.code == 409 => continue,
                    outcome => return outcome,
                }
            }
            // No budget counts what runs nothing yet, or is going already.
            let charge = if pod["status"]["phase"] == "Pending" || meta::deleting(pod) { None } else { self.charge(pod).await? };
            if options.dry_run {
                return self.delete(&exactly).await;
            }
            let mark = put(self.kind, self.namespace, pod, &self.marked(pod))?;
            if self.mark_and_delete(charge.into_iter().chain([mark]).collect(), exactly).await? {
                return Ok(());
            }
        }
        // Everybody evicts at once: the next try finds the budget at rest.
        Err(Status::too_many_requests("Too many requests, please try again later.", RETRY_AFTER_SECONDS).into())
    }

    /// Goes on when the request is given up: a Pod that is marked and charged must go. Out: false when something had changed.
    async fn mark_and_delete(&self, ops: Vec<Op>, options: DeleteOptions) -> Outcome<bool> {
        let (registry, by, kind) = (Arc::clone(&self.state().registry), Arc::clone(&self.exchange.request.caller), self.kind);
        let (namespace, name) = (self.namespace.to_owned(), self.name.to_owned());
        let both = tokio::spawn(async move {
            match registry.storage.store.commit(Transaction { ops, relaxed: false }).await {
                Err(StoreError::Conflict { .. }) => return Ok(false),
                outcome => outcome?,
            };
            // The version was the one asked for when the Pod was marked; what happens to the Pod from now on is part of its end.
            let options = DeleteOptions { resource_version: None, ..options };
            delete::remove(&registry, &by, kind, Some(&namespace), &name, &options).await.map(|_| true)
        });
        both.await.map_err(|error| Status::internal(error.to_string()))?
    }

    async fn delete(&self, options: &DeleteOptions) -> Outcome<()> {
        delete::remove(&self.state().registry, &self.exchange.request.caller, self.kind, Some(self.namespace), self.name, options)
            .await
            .map(|_| ())
    }

    /// The write that takes the Pod from what its budget allows. Without a budget there is nothing to ask.
    async fn charge(&self, pod: &Value) -> Outcome<Option<Op>> {
        let Some(kind) = kinds::by_kind("policy/v1", "PodDisruptionBudget") else { return Ok(None) };
        let all = lookup::all(&self.state().storage, "policy/v1", "PodDisruptionBudget", Some(self.namespace)).await?;
        let mut matching = all.into_iter().filter(|budget| selects(&budget.object, pod));
        let Some(budget) = matching.next() else { return Ok(None) };
        if matching.next().is_some() {
            let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return Err(Status::failure(500, "", why).into());
        }
        if may_ignore(&budget.object, pod) {
            return Ok(None);
        }
        let granted = grant(&budget.object, self.name, &self.state().storage.time())?;
        put(kind, self.namespace, &budget.object, &granted).map(Some)
    }

    /// The Pod with the reason why it goes in its status, so that a Job's failure policy can tell a disruption from a failure.
    fn marked(&self, pod: &Value) -> Value {
        let mut pod = pod.clone();
        let mut conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions.retain(|condition| condition["type"] != "DisruptionTarget");
        conditions.push(
            json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
            "lastProbeTime": null, "lastTransitionTime": self.state().storage.time()}),
        );
        pod["status"]["conditions"] = Value::Array(conditions);
        pod
    }
}

/// A write over exactly the state that was looked at.
fn put(kind: &Kind, namespace: &str, seen: &Value, wanted: &Value) -> Outcome<Op> {
    let version = meta::resource_version(seen).parse().map_err(|_| Status::internal("a stored object without a version"))?;
    let key = keys::object(kind, Some(namespace), meta::name(seen));
    Ok(Op::Put { key: key.as_str().into(), expect: Expect::Revision(version), value: keys::encode(wanted) })
}

fn selects(budget: &Value, pod: &Value) -> bool {
    let selector = &budget["spec"]["selector"];
    // None selects nothing, an empty one everything (API reference, PodDisruptionBudgetSpec).
    !selector.is_null() && LabelSelector::from_object(selector).is_ok_and(|selector| selector.matches(meta::labels(pod)))
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.into_iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// An unhealthy Pod may go when the budget says so, or when the healthy ones are enough without it.
fn may_ignore(budget: &Value, pod: &Value) -> bool {
    if is_ready(pod) {
        return false;
    }
    let status = |field: &str| budget["status"][field].as_i64().unwrap_or(0);
    budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
        || (observed(budget) && status("desiredHealthy") > 0 && status("currentHealthy") >= status("desiredHealthy"))
}

/// Whether the controller has seen the budget as it is now.
fn observed(budget: &Value) -> bool {
    budget["status"]["observedGeneration"].as_i64().unwrap_or(0) >= budget["metadata"]["generation"].as_i64().unwrap_or(0)
}

/// Why a budget lets nobody go.
fn why_none(budget: &Value) -> String {
    let name = meta::name(budget);
    let number = |field: &str| budget["status"][field].as_i64().unwrap_or(0);
    let (needed, have) = (number("desiredHealthy"), number("currentHealthy"));
    let mut conditions = budget["status"]["conditions"].as_array().into_iter().flatten();
    let refusal = conditions.find(|condition| condition["type"] == "DisruptionAllowed" && condition["status"] == "False");
    let said =
        refusal.and_then(|refusal| Some((refusal["reason"].as_str()?, refusal["message"].as_str().filter(|text| !text.is_empty())?)));
    match said {
        // The numbers mean nothing then.
        Some(("SyncFailed", why)) => {
            format!("The disruption budget {name} does not allow evicting pods currently because it failed sync: {why}")
        }
        _ if have <= needed => format!("The disruption budget {name} needs {needed} healthy pods and has {have} currently"),
        Some((reason, why)) => format!("The disruption budget {name} does not allow evicting pods currently ({reason}): {why}"),
        None => format!("The disruption budget {name} does not allow evicting pods currently"),
    }
}

/// The budget with one Pod fewer to give.
fn grant(budget: &Value, pod: &str, now: &str) -> Outcome<Value> {
    let name = meta::name(budget);
    let blocked = |why: String| {
        let mut status = Status::too_many_requests(BLOCKED, RETRY_AFTER_SECONDS).with_cause(Cause::new("DisruptionBudget", why));
        if let Some(details) = &mut status.details {
            details.retry_after_seconds = details.retry_after_seconds.filter(|_| !observed(budget));
        }
        status
    };
    let status = &budget["status"];
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    if !observed(budget) {
        return Err(blocked(format!("The disruption budget {name} is still being processed by the server.")).into());
    }
    if status["disruptedPods"].as_object().map_or(0, |pods| pods.len()) > MAX_DISRUPTED_PODS {
        let kind = kinds::by_kind("policy/v1", "PodDisruptionBudget").ok_or(Failure::PageNotFound)?;
        return Err(Status::forbidden(kind, name, "DisruptedPods map too big - too many evictions not confirmed by PDB controller").into());
    }
    if number("disruptionsAllowed") <= 0 {
        return Err(blocked(why_none(budget)).into());
    }
    let mut granted = budget.clone();
    granted["status"]["disruptionsAllowed"] = json!(number("disruptionsAllowed") - 1);
    granted["status"]["disruptedPods"][pod] = json!(now);
    if number("disruptionsAllowed") == 1 {
        let conditions = granted["status"]["conditions"].as_array_mut().into_iter().flatten();
        for condition in conditions.filter(|condition| condition["type"] == "DisruptionAllowed") {
            condition["status"] = json!("False");
            condition["reason"] = json!("InsufficientPods");
            condition["lastTransitionTime"] = json!(now);
        }
    }
    Ok(granted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(status: Value) -> Value {
        json!({"metadata": {"name": "b", "generation": 2}, "spec": {"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}}, "status": status})
    }

    fn refusal(budget: &Value) -> Option<String> {
        match grant(budget, "p", "2026-01-01T00:00:00Z") {
            Ok(_) => None,
            Err(Failure::Status(status)) => status.details.and_then(|details| details.causes.first().map(|cause| cause.message.clone())),
            Err(Failure::PageNotFound) => Some("404".into()),
        }
    }

    #[test]
    fn budgets_give_what_they_have() {
        let rows = [
            (json!({"observedGeneration": 2, "disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 1}), None),
            (
                json!({"observedGeneration": 2, "disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 1}),
                Some("The disruption budget b needs 1 healthy pods and has 1 currently"),
            ),
            (
                json!({"observedGeneration": 2, "conditions": [{"type": "DisruptionAllowed", "status": "False", "reason": "SyncFailed", "message": "no scale"}]}),
                Some("The disruption budget b does not allow evicting pods currently because it failed sync: no scale"),
            ),
            (
                json!({"observedGeneration": 2, "currentHealthy": 2, "desiredHealthy": 1}),
                Some("The disruption budget b does not allow evicting pods currently"),
            ),
            (
                json!({"observedGeneration": 1, "disruptionsAllowed": 5}),
                Some("The disruption budget b is still being processed by the server."),
            ),
            (json!({}), Some("The disruption budget b is still being processed by the server.")),
        ];
        for (status, expected) in rows {
            assert_eq!(refusal(&budget(status.clone())).as_deref(), expected, "{status}");
        }
        let full = json!({"observedGeneration": 2, "disruptionsAllowed": 2, "currentHealthy": 3, "desiredHealthy": 1});
        let granted = grant(&budget(full), "p", "2026-01-01T00:00:00Z");
        let Ok(granted) = granted else { panic!("refused") };
        assert_eq!(granted["status"]["disruptionsAllowed"], 1);
        assert_eq!(granted["status"]["disruptedPods"]["p"], "2026-01-01T00:00:00Z");
    }

    #[test]
    fn which_pods_a_budget_is_asked_about() {
        let pod = |ready: &str, phase: &str| json!({"metadata": {"labels": {"a": "b"}}, "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        assert!(selects(&budget(Value::Null), &pod("True", "Running")));
        let mut none = budget(Value::Null);
        none["spec"]["selector"] = Value::Null;
        assert!(!selects(&none, &pod("True", "Running")));
        let enough = json!({"observedGeneration": 2, "currentHealthy": 1, "desiredHealthy": 1});
        assert!(may_ignore(&budget(enough.clone()), &pod("False", "Running")));
        assert!(!may_ignore(&budget(enough), &pod("True", "Running")));
        assert!(!may_ignore(&budget(json!({"observedGeneration": 2, "currentHealthy": 0, "desiredHealthy": 1})), &pod("False", "Running")));
    }
}
