//! Rejects a Job or CronJob whose webhook this server's controllers would refuse to send.

use piecework_api::status::Status;
use piecework_batch_api::extensions::{JobExtensions, WEBHOOK_URL_ANNOTATION, Webhook};
use piecework_json::Value;

use crate::{admission::AdmissionReview, error::ApiResult};

/// Returns the reason why a webhook would be refused, if any.
pub(crate) type WebhookCheck = Box<dyn Fn(&Webhook) -> Option<String> + Send + Sync>;

/// Checks the Job at the JSON pointer `path`. An unchanged webhook passes, so that a shorter
/// allowlist does not block updates.
pub(crate) fn check(review: &AdmissionReview<'_>, object: &Value, path: &str) -> ApiResult<()> {
    let read = |object: &Value| read_webhook(object.pointer(path)?);
    let refusal = read(object)
        .filter(|webhook| review.old.and_then(read).as_ref() != Some(webhook))
        .and_then(|webhook| review.admission.webhook_check.get()?(&webhook));
    let Some(refusal) = refusal else { return Ok(()) };
    let message = format!("annotation {WEBHOOK_URL_ANNOTATION}: {refusal}");
    Err(Status::forbidden(review.kind, review.display_name, &message).into())
}

/// Returns `None` for a Job of another controller, which has its own allowlist.
fn read_webhook(job: &Value) -> Option<Webhook> {
    let manager = job["spec"]["managedBy"].as_str();
    let extensions = JobExtensions::parse(&|name| job["metadata"]["annotations"][name].as_str());
    extensions.webhook.filter(|_| manager.is_none_or(|name| name == "kubernetes.io/job-controller"))
}
