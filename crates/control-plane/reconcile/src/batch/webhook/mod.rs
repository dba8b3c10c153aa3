//! Decides when to send a Job's webhook (spec/extensions.md).
//!
//! A Job gets the finalizer before its first Pod, and loses it after its status shows that delivery
//! has ended. Attempts are counted in the status, so restarts cannot make them unbounded.

mod allowlist;
#[cfg(test)]
mod tests;

pub use allowlist::{Destination, UrlPrefix, WebhookRefusal, check_destination};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::batch::v1::{Job, JobCondition},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::time::truncate_to_seconds;
use piecework_batch_api::{
    extensions::{
        JobExtensions, WEBHOOK_DELIVERED_CONDITION, WEBHOOK_FINALIZER, WEBHOOK_URL_ANNOTATION,
        Webhook,
    },
    history::FailureGroup,
};
use serde_json::json;

use crate::{
    job::conditions::{self, COMPLETE, FAILED},
    ownership,
};

/// Attempts after which a delivery is abandoned. They span about 17 minutes.
pub const MAX_ATTEMPTS: u32 = 10;
/// The delay after the first failed attempt, doubled after each further one.
pub const RETRY_BASE: SignedDuration = SignedDuration::from_secs(2);
/// The length in characters to which the Job's message is cut in the payload.
pub const MAX_MESSAGE_CHARS: usize = 1024;
/// The number of failure groups in the payload.
pub const MAX_FAILURES: usize = 10;

/// The only reason of the delivery condition that is not final.
const RETRYING: &str = "WebhookRetrying";

/// The next step for one Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WebhookAction {
    AddFinalizer,
    /// Conditional on the resourceVersion, since the Job may be finishing concurrently.
    RemoveFinalizer,
    /// Record [`AttemptResult::Refused`] with this message.
    Refuse(String),
    RequeueAt(Timestamp),
    /// Send the payload, signed with the key in the named Secret or else the default key.
    Send {
        destination: Destination,
        secret: Option<String>,
    },
}

/// The result of one delivery attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttemptResult {
    /// The destination responded with this HTTP status code.
    Response(u16),
    /// An error that may be temporary.
    Error(String),
    /// Nothing was sent, and a retry would not help.
    Refused(String),
}

/// The operator's webhook settings.
#[derive(Debug, Clone, Default)]
pub struct WebhookPolicy {
    pub allowed: Vec<UrlPrefix>,
    /// Whether there is a signing key for Jobs that name no Secret.
    pub has_default_key: bool,
}

impl WebhookPolicy {
    /// Checks a Job's webhook URL and Secret name.
    ///
    /// # Errors
    ///
    /// Returns a message for the Job's author if the URL is not allowed or there is no key.
    pub fn check(&self, webhook: &Webhook) -> Result<Destination, WebhookRefusal> {
        let destination = check_destination(&self.allowed, webhook.url.as_str())?;
        if webhook.secret.is_none() && !self.has_default_key {
            return Err(WebhookRefusal::NoSigningKey);
        }
        Ok(destination)
    }
}

/// Returns whether the Job must not start yet because it lacks the finalizer.
pub fn needs_finalizer(job: &Job) -> bool {
    // This runs on every change of every Job, so parse the annotations last.
    job.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(WEBHOOK_URL_ANNOTATION))
        && job.metadata.deletion_timestamp.is_none()
        && !ownership::has_finalizer(&job.metadata, WEBHOOK_FINALIZER)
        && !has_delivery_ended(job)
        && JobExtensions::from_job(job).webhook.is_some()
}

/// Returns the next step, or `None` if there is none until the Job changes.
pub fn decide(job: &Job, policy: &WebhookPolicy, now: Timestamp) -> Option<WebhookAction> {
    if !ownership::has_finalizer(&job.metadata, WEBHOOK_FINALIZER) {
        return needs_finalizer(job).then_some(WebhookAction::AddFinalizer);
    }
    let Some(webhook) = JobExtensions::from_job(job).webhook.filter(|_| !has_delivery_ended(job))
    else {
        return Some(WebhookAction::RemoveFinalizer);
    };
    if !conditions::is_finished(job) {
        return job.metadata.deletion_timestamp.is_some().then_some(WebhookAction::RemoveFinalizer);
    }
    if let Some(at) = compute_retry_time(job, now) {
        return Some(WebhookAction::RequeueAt(at));
    }
    Some(match policy.check(&webhook) {
        Ok(destination) => WebhookAction::Send { destination, secret: webhook.secret },
        Err(refusal) => WebhookAction::Refuse(refusal.to_string()),
    })
}

/// Returns the delivery condition after an attempt. Its reason and message also form the Event.
pub fn build_condition(job: &Job, result: &AttemptResult, now: Timestamp) -> JobCondition {
    let attempt = count_attempts(job) + 1;
    let fail = |cause: &str, is_final: bool| {
        let reason = if is_final || attempt >= MAX_ATTEMPTS { "WebhookFailed" } else { RETRYING };
        ("False", reason, format!("Attempt {attempt} of {MAX_ATTEMPTS} failed: {cause}"))
    };
    let (status, reason, message) = match result {
        AttemptResult::Response(code @ 200..300) => {
            ("True", "WebhookDelivered", format!("Attempt {attempt} succeeded: HTTP {code}"))
        }
        // With 410 Gone, a receiver asks the sender to stop.
        AttemptResult::Response(code) => fail(&format!("HTTP {code}"), *code == 410),
        AttemptResult::Error(cause) => fail(cause, false),
        AttemptResult::Refused(cause) => ("False", "WebhookRefused", format!("Not sent: {cause}")),
    };
    let time = Some(Time(truncate_to_seconds(now)));
    JobCondition {
        type_: WEBHOOK_DELIVERED_CONDITION.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message),
        last_probe_time: time.clone(),
        last_transition_time: time,
    }
}

/// Returns the `webhook-id`, which is the same for all attempts.
pub fn format_id(job: &Job) -> String {
    format!("msg_{}", ownership::uid(&job.metadata))
}

/// Returns the JSON body for a finished Job. It leaves the host, so it has nothing that an attempt
/// has read or written.
pub fn format_payload(job: &Job, failures: &[FailureGroup]) -> Option<String> {
    let status = job.status.as_ref()?;
    let terminal = conditions::find_true(status, COMPLETE)
        .or_else(|| conditions::find_true(status, FAILED))?;
    let message = terminal.message.as_deref().unwrap_or_default();
    let mut payload = json!({
        "type": if terminal.type_ == COMPLETE { "job.completed" } else { "job.failed" },
        "timestamp": terminal.last_transition_time,
        "data": {
            "namespace": job.metadata.namespace,
            "name": job.metadata.name,
            "uid": job.metadata.uid,
            "reason": terminal.reason,
            "message": message.chars().take(MAX_MESSAGE_CHARS).collect::<String>(),
            "startTime": status.start_time,
            "succeeded": status.succeeded.unwrap_or(0),
            "failed": status.failed.unwrap_or(0),
        },
    });
    if terminal.type_ == FAILED {
        let groups = failures.iter().take(MAX_FAILURES).map(|group| {
            json!({
                "reason": group.example.reason.chars().take(MAX_MESSAGE_CHARS).collect::<String>(),
                "exitCode": group.example.exit_code,
                "attempts": group.attempts,
                "items": group.items,
                "indexes": group.indexes,
            })
        });
        payload["data"]["failures"] = groups.collect();
    }
    Some(payload.to_string())
}

fn find_condition(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == WEBHOOK_DELIVERED_CONDITION)
}

fn has_delivery_ended(job: &Job) -> bool {
    find_condition(job).is_some_and(|condition| condition.reason.as_deref() != Some(RETRYING))
}

/// Reads the number in the message that [`build_condition`] wrote.
fn count_attempts(job: &Job) -> u32 {
    let number = find_condition(job).and_then(|c| c.message.as_ref()?.split(' ').nth(1));
    number.and_then(|number| number.parse().ok()).unwrap_or(0).min(MAX_ATTEMPTS)
}

/// Returns the end of the back-off, or `None` if it has passed or the clock moved backwards.
fn compute_retry_time(job: &Job, now: Timestamp) -> Option<Timestamp> {
    let last = find_condition(job)?.last_probe_time.as_ref()?.0;
    let delay = RETRY_BASE.saturating_mul(1 << count_attempts(job).saturating_sub(1));
    last.checked_add(delay).ok().filter(|at| (last..*at).contains(&now))
}
