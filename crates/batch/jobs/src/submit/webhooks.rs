//! Waits for the webhooks and notices of finished Jobs, before a temporary server stops.

use kube::ResourceExt;
use piecework_batch_api::extensions::{
    ON_FAILURE_ANNOTATION, WEBHOOK_DELIVERED_CONDITION, WEBHOOK_FINALIZER, WEBHOOK_URL_ANNOTATION,
};
use piecework_client::untyped::{ApiClient, Failure, Reporter};
use tokio::time::{Instant, sleep};

use super::{created::CreatedJob, notice};
use crate::{
    limits::{WEBHOOK_POLL_INTERVAL, WEBHOOK_WAIT_TIMEOUT},
    object::{
        access::{find_annotation, job_status},
        requests::get_job,
    },
};

/// Why a webhook is not known to be delivered.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Request(#[from] Failure),
    /// Holds the message of the Job's delivery condition, if there is one.
    #[error("{}", .0.as_deref().unwrap_or("no attempt has finished"))]
    Undelivered(Option<String>),
}

/// Waits until all deliveries have ended, and reports those that failed. Only webhooks time out.
pub async fn wait_for_delivery(client: &ApiClient, jobs: &[CreatedJob], reporter: &dyn Reporter) {
    let deadline = Instant::now() + WEBHOOK_WAIT_TIMEOUT;
    for job in jobs {
        if find_annotation(&job.job, WEBHOOK_URL_ANNOTATION).is_some()
            && let Err(cause) = wait_for_job(client, job, deadline, reporter).await
        {
            let name = job.format_title();
            reporter.report(&format!("the webhook of {name} was not delivered: {cause}"));
        }
        if find_annotation(&job.job, ON_FAILURE_ANNOTATION).is_some()
            && let Err(failure) = notice::wait(client, job, reporter).await
        {
            reporter.warn(&format!("cannot follow the --on-failure command: {failure}"));
        }
    }
}

async fn wait_for_job(
    client: &ApiClient,
    job: &CreatedJob,
    deadline: Instant,
    reporter: &dyn Reporter,
) -> Result<(), DeliveryError> {
    let mut is_announced = false;
    loop {
        let stored = get_job(client, &job.object.namespace, &job.object.name).await?;
        let mut conditions = job_status(&stored).conditions.iter().flatten();
        let delivery = conditions.find(|condition| condition.type_ == WEBHOOK_DELIVERED_CONDITION);
        if delivery.is_some_and(|delivery| delivery.status == "True") {
            return Ok(());
        }
        let message = delivery.and_then(|delivery| delivery.message.as_deref());
        let is_pending = stored.finalizers().iter().any(|name| name == WEBHOOK_FINALIZER);
        if !is_pending || Instant::now() >= deadline {
            return Err(DeliveryError::Undelivered(message.map(String::from)));
        }
        if let Some(message) = message.filter(|_| !is_announced) {
            is_announced = true;
            let name = job.format_title();
            reporter.inform(&format!("waiting for the webhook of {name}: {message}"));
        }
        sleep(WEBHOOK_POLL_INTERVAL).await;
    }
}
