//! Serves `pods/eviction`, a deletion that respects PodDisruptionBudgets (spec/api.md 6.11).
//!
//! One transaction marks the Pod as disrupted and records it in its budget, which counts it until
//! the controller observes the deletion. An eviction that the budget does not allow gets 429.

use std::sync::Arc;

use axum::body::Body;
use piecework_api::{
    decode::{self, FieldValidation},
    kinds::{self, Kind},
    meta,
    selector::LabelSelector,
    status::{Cause, Status},
};
use piecework_json::{Value, json};
use piecework_serving::webhook::Operation;
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use super::admission::admit;
use crate::{
    authz::nodes,
    codec::{body, response::ApiResponse},
    error::{ApiError, ApiResult},
    handlers::{Exchange, HandlerState, delete_options, write_options},
    registry::{delete, update::MAX_WRITE_RETRIES},
    storage::{deletion::DeleteOptions, keys, lookup},
};

/// Maximum evictions per budget whose deletion has not been observed. More means that the
/// controller is falling behind.
pub const MAX_DISRUPTED_PODS: usize = 2000;
/// The `Retry-After` value for a blocked eviction, in seconds.
pub const RETRY_AFTER_SECONDS: u32 = 10;
const DEFINITION: &str = "io.k8s.api.policy.v1.Eviction";
const BLOCKED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

pub(crate) async fn evict(
    exchange: &Exchange<'_>,
    namespace: &str,
    name: &str,
    content: Body,
) -> ApiResult<ApiResponse> {
    let query = write_options::parse(&exchange.request.query, "CreateOptions")?;
    let bytes = exchange.throttle.read_body(content).await?;
    let (eviction, _) = body::parse(&exchange.request.headers, &bytes)?;
    if !matches!(eviction["kind"].as_str(), None | Some("" | "Eviction")) {
        return Err(Status::bad_request("the body of an eviction must be of kind Eviction").into());
    }
    let Some(kind) = kinds::by_kind("v1", "Pod") else { return Err(ApiError::PageNotFound) };
    let eviction = decode::decode_by_definition(DEFINITION, eviction, FieldValidation::Ignore)?;
    let dry_run = query.dry_run || eviction["deleteOptions"]["dryRun"][0].is_string();
    let target = (kind, "eviction", namespace, name);
    let eviction = admit(exchange, Operation::Create, target, dry_run, eviction).await?;
    let requested = meta::name(&eviction);
    if !(requested.is_empty() || requested == name) {
        return Err(
            Status::bad_request("name in URL does not match name in Eviction object").into()
        );
    }
    let mut options = match &eviction["deleteOptions"] {
        Value::Null => DeleteOptions::default(),
        requested => delete_options::from_value(requested)?,
    };
    options.dry_run |= dry_run;
    let eviction = Eviction { exchange, kind, namespace, name };
    eviction.run(&options).await?;
    let status = piecework_json::to_value(Status::ok(201))
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(ApiResponse::created(status))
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

    /// Evicts the Pod, retrying if it or its budget changes concurrently.
    async fn run(&self, options: &DeleteOptions) -> ApiResult<()> {
        for _ in 0..=MAX_WRITE_RETRIES {
            let stored = lookup::get_object(
                &self.state().storage,
                self.kind,
                Some(self.namespace),
                self.name,
            )
            .await?;
            let pod = &stored.object;
            nodes::check_pod_ownership(&self.exchange.request.caller, self.kind, pod)?;
            // Check first, so that a rejected eviction does not consume the budget.
            delete::check_preconditions(self.kind, self.name, options, pod)?;
            // Pin the UID, so that a recreated Pod with the same name is not deleted.
            let pinned_uid =
                DeleteOptions { uid: Some(meta::uid(pod).to_owned()), ..options.clone() };
            if piecework_api::pod::is_terminal_json(pod) {
                // A terminated Pod needs no budget, provided that it has not changed since it was
                // read.
                let pinned_version = DeleteOptions {
                    resource_version: Some(meta::resource_version(pod).to_owned()),
                    ..pinned_uid
                };
                match self.delete(&pinned_version).await {
                    Err(ApiError::Status(status)) if status.code == 409 => continue,
                    result => return result,
                }
            }
            // Budgets do not count pending or terminating Pods.
            let charge = if pod["status"]["phase"] == "Pending" || meta::is_deleting(pod) {
                None
            } else {
                self.charge(pod).await?
            };
            if options.dry_run {
                return self.delete(&pinned_uid).await;
            }
            let mark =
                build_put(self.kind, self.namespace, pod, &self.with_disruption_condition(pod))?;
            if self.mark_and_delete(charge.into_iter().chain([mark]).collect(), pinned_uid).await? {
                return Ok(());
            }
        }
        // Too many concurrent evictions; ask the client to retry later.
        Err(Status::too_many_requests(
            "Too many requests, please try again later.",
            RETRY_AFTER_SECONDS,
        )
        .into())
    }

    /// Commits `ops` and deletes the Pod. Returns `false` on a conflict.
    ///
    /// Runs in its own task, because a marked and charged Pod must be deleted even if the request
    /// is cancelled.
    async fn mark_and_delete(&self, ops: Vec<Op>, options: DeleteOptions) -> ApiResult<bool> {
        let registry = Arc::clone(&self.state().registry);
        let caller = Arc::clone(&self.exchange.request.caller);
        let kind = self.kind;
        let namespace = self.namespace.to_owned();
        let name = self.name.to_owned();
        let task = tokio::spawn(async move {
            match registry.storage.store.commit(Transaction { ops, relaxed: false }).await {
                Err(StoreError::Conflict { .. }) => return Ok(false),
                result => result?,
            };
            // The version precondition held when the Pod was marked. Later changes must not block
            // the deletion.
            let options = DeleteOptions { resource_version: None, ..options };
            delete::remove(&registry, &caller, kind, Some(&namespace), &name, &options, None)
                .await
                .map(|_| true)
        });
        task.await.map_err(|error| Status::internal(error.to_string()))?
    }

    async fn delete(&self, options: &DeleteOptions) -> ApiResult<()> {
        delete::remove(
            &self.state().registry,
            &self.exchange.request.caller,
            self.kind,
            Some(self.namespace),
            self.name,
            options,
            None,
        )
        .await
        .map(|_| ())
    }

    /// Returns the write that charges the eviction to the Pod's budget, or `None` if no budget
    /// applies.
    async fn charge(&self, pod: &Value) -> ApiResult<Option<Op>> {
        let Some(kind) = kinds::by_kind("policy/v1", "PodDisruptionBudget") else {
            return Ok(None);
        };
        let budgets = lookup::list_objects(
            &self.state().storage,
            "policy/v1",
            "PodDisruptionBudget",
            Some(self.namespace),
        )
        .await?;
        let mut matching = budgets.into_iter().filter(|budget| selects(&budget.object, pod));
        let Some(budget) = matching.next() else { return Ok(None) };
        if matching.next().is_some() {
            let message = "This pod has more than one PodDisruptionBudget, which the eviction \
                 subresource does not support.";
            return Err(Status::failure(500, "", message).into());
        }
        if can_bypass_budget(&budget.object, pod) {
            return Ok(None);
        }
        let granted = grant(&budget.object, self.name, &self.state().storage.format_now())?;
        build_put(kind, self.namespace, &budget.object, &granted).map(Some)
    }

    /// Adds the `DisruptionTarget` condition, so that a Job's failure policy can tell a disruption
    /// from a failure.
    fn with_disruption_condition(&self, pod: &Value) -> Value {
        let mut pod = pod.clone();
        let mut conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions.retain(|condition| condition["type"] != "DisruptionTarget");
        conditions.push(json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "EvictionByEvictionAPI",
            "message": "Eviction API: evicting",
            "lastProbeTime": null,
            "lastTransitionTime": self.state().storage.format_now(),
        }));
        pod["status"]["conditions"] = Value::Array(conditions);
        pod
    }
}

/// Builds a write that is conditional on the revision of `current`.
fn build_put(kind: &Kind, namespace: &str, current: &Value, updated: &Value) -> ApiResult<Op> {
    let version = meta::resource_version(current)
        .parse()
        .map_err(|_| Status::internal("stored object has no resourceVersion"))?;
    let key = keys::build_key(kind, Some(namespace), meta::name(current));
    Ok(Op::Put {
        key: key.as_str().into(),
        expect: Expect::Revision(version),
        value: keys::encode(updated),
    })
}

fn selects(budget: &Value, pod: &Value) -> bool {
    let selector = &budget["spec"]["selector"];
    // A null selector matches nothing and an empty one everything (API reference,
    // PodDisruptionBudgetSpec).
    !selector.is_null()
        && LabelSelector::from_object(selector)
            .is_ok_and(|selector| selector.matches(meta::labels(pod)))
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .into_iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// Returns whether an unready Pod may be evicted without charging the budget: either the policy
/// allows it or enough other Pods are healthy.
fn can_bypass_budget(budget: &Value, pod: &Value) -> bool {
    if is_ready(pod) {
        return false;
    }
    let status = |field: &str| budget["status"][field].as_i64().unwrap_or(0);
    budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
        || (is_observed(budget)
            && status("desiredHealthy") > 0
            && status("currentHealthy") >= status("desiredHealthy"))
}

/// Returns whether the controller has observed the budget's current generation.
fn is_observed(budget: &Value) -> bool {
    budget["status"]["observedGeneration"].as_i64().unwrap_or(0)
        >= budget["metadata"]["generation"].as_i64().unwrap_or(0)
}

/// Explains why the budget allows no disruptions.
fn explain_blocked_eviction(budget: &Value) -> String {
    let name = meta::name(budget);
    let number = |field: &str| budget["status"][field].as_i64().unwrap_or(0);
    let desired = number("desiredHealthy");
    let healthy = number("currentHealthy");
    let mut conditions = budget["status"]["conditions"].as_array().into_iter().flatten();
    let blocker = conditions.find(|condition| {
        condition["type"] == "DisruptionAllowed" && condition["status"] == "False"
    });
    let details = blocker.and_then(|blocker| {
        Some((
            blocker["reason"].as_str()?,
            blocker["message"].as_str().filter(|text| !text.is_empty())?,
        ))
    });
    match details {
        // The counts are unreliable after a failed sync.
        Some(("SyncFailed", message)) => {
            format!(
                "The disruption budget {name} does not allow evicting pods currently because it \
                 failed sync: {message}"
            )
        }
        _ if healthy <= desired => format!(
            "The disruption budget {name} needs {desired} healthy pods and has {healthy} currently"
        ),
        Some((reason, message)) => format!(
            "The disruption budget {name} does not allow evicting pods currently ({reason}): \
             {message}"
        ),
        None => format!("The disruption budget {name} does not allow evicting pods currently"),
    }
}

/// Returns the budget with one disruption consumed, or the error that blocks the eviction.
fn grant(budget: &Value, pod: &str, now: &str) -> ApiResult<Value> {
    let name = meta::name(budget);
    let blocked = |message: String| {
        let mut status = Status::too_many_requests(BLOCKED, RETRY_AFTER_SECONDS)
            .with_cause(Cause::new("DisruptionBudget", message));
        if let Some(details) = &mut status.details {
            details.retry_after_seconds =
                details.retry_after_seconds.filter(|_| !is_observed(budget));
        }
        status
    };
    let status = &budget["status"];
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    if !is_observed(budget) {
        return Err(blocked(format!(
            "The disruption budget {name} is still being processed by the server."
        ))
        .into());
    }
    if status["disruptedPods"].as_object().map_or(0, |pods| pods.len()) > MAX_DISRUPTED_PODS {
        let kind =
            kinds::by_kind("policy/v1", "PodDisruptionBudget").ok_or(ApiError::PageNotFound)?;
        return Err(Status::forbidden(
            kind,
            name,
            "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
        )
        .into());
    }
    if number("disruptionsAllowed") <= 0 {
        return Err(blocked(explain_blocked_eviction(budget)).into());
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
        json!({
            "metadata": {"name": "b", "generation": 2},
            "spec": {"minAvailable": 1, "selector": {"matchLabels": {"a": "b"}}},
            "status": status,
        })
    }

    fn rejection_cause(budget: &Value) -> Option<String> {
        match grant(budget, "p", "2026-01-01T00:00:00Z") {
            Ok(_) => None,
            Err(ApiError::Status(status)) => status
                .details
                .and_then(|details| details.causes.first().map(|cause| cause.message.clone())),
            Err(ApiError::PageNotFound) => Some("404".into()),
        }
    }

    #[test]
    fn grants_only_allowed_disruptions() {
        let rows = [
            (
                json!({
                    "observedGeneration": 2,
                    "disruptionsAllowed": 1,
                    "currentHealthy": 2,
                    "desiredHealthy": 1,
                }),
                None,
            ),
            (
                json!({
                    "observedGeneration": 2,
                    "disruptionsAllowed": 0,
                    "currentHealthy": 1,
                    "desiredHealthy": 1,
                }),
                Some("The disruption budget b needs 1 healthy pods and has 1 currently"),
            ),
            (
                json!({
                    "observedGeneration": 2,
                    "conditions": [{
                        "type": "DisruptionAllowed",
                        "status": "False",
                        "reason": "SyncFailed",
                        "message": "no scale",
                    }],
                }),
                Some(
                    "The disruption budget b does not allow evicting pods currently because it \
                     failed sync: no scale",
                ),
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
            assert_eq!(rejection_cause(&budget(status.clone())).as_deref(), expected, "{status}");
        }
        let full = json!({
            "observedGeneration": 2,
            "disruptionsAllowed": 2,
            "currentHealthy": 3,
            "desiredHealthy": 1,
        });
        let granted = grant(&budget(full), "p", "2026-01-01T00:00:00Z");
        let Ok(granted) = granted else { panic!("eviction was rejected") };
        assert_eq!(granted["status"]["disruptionsAllowed"], 1);
        assert_eq!(granted["status"]["disruptedPods"]["p"], "2026-01-01T00:00:00Z");
    }

    #[test]
    fn budget_applies_to_selected_pods() {
        let pod = |ready: &str, phase: &str| {
            json!({
                "metadata": {"labels": {"a": "b"}},
                "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        assert!(selects(&budget(Value::Null), &pod("True", "Running")));
        let mut none = budget(Value::Null);
        none["spec"]["selector"] = Value::Null;
        assert!(!selects(&none, &pod("True", "Running")));
        let enough = json!({"observedGeneration": 2, "currentHealthy": 1, "desiredHealthy": 1});
        assert!(can_bypass_budget(&budget(enough.clone()), &pod("False", "Running")));
        assert!(!can_bypass_budget(&budget(enough), &pod("True", "Running")));
        assert!(!can_bypass_budget(
            &budget(json!({"observedGeneration": 2, "currentHealthy": 0, "desiredHealthy": 1})),
            &pod("False", "Running")
        ));
    }
}
