//! Changes to Jobs and CronJobs, made by the code of the corresponding commands.

mod cron_job;
mod job;
mod submit;

use std::sync::Arc;

use axum::{Json, Router, routing::post};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use parking_lot::Mutex;
use piecework_client::untyped::{ApiClient, Reporter, WARNING_LABEL};
use serde::Serialize;

use crate::{ApiError, Gateway, blocking::run_on_thread};

/// Returns the routes of all actions.
pub fn routes() -> Router<Gateway> {
    let routes = [
        ("submit", post(submit::submit)),
        ("jobs/{job}/rerun", post(submit::rerun)),
        ("jobs/{job}/suspend", post(job::set_suspended::<true>)),
        ("jobs/{job}/resume", post(job::set_suspended::<false>)),
        ("jobs/{job}/scale", post(job::scale)),
        ("jobs/{job}/cancel", post(job::cancel)),
        ("jobs/{job}/delete", post(job::delete)),
        ("cronjobs/{name}/trigger", post(cron_job::trigger)),
        ("cronjobs/{name}/suspend", post(cron_job::set_suspended::<true>)),
        ("cronjobs/{name}/resume", post(cron_job::set_suspended::<false>)),
    ];
    routes.into_iter().fold(Router::new(), |router, (path, handler)| {
        router.route(&format!("/namespaces/{{namespace}}/{path}"), handler)
    })
}

type ActionResponse = Result<Json<ActionResult>, ApiError>;

/// The response to every action.
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct ActionResult {
    message: String,
    created: Vec<CreatedJob>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct CreatedJob {
    namespace: String,
    name: String,
    uid: String,
}

impl ActionResult {
    fn new(output: &str, jobs: &[Job]) -> Self {
        let mut messages = Vec::new();
        let mut warnings = Vec::new();
        for line in output.lines() {
            match line.strip_prefix(WARNING_LABEL) {
                Some(warning) => warnings.push(warning.to_owned()),
                None => messages.push(line),
            }
        }
        let created = jobs.iter().map(|job| CreatedJob {
            namespace: job.namespace().unwrap_or_default(),
            name: job.name_any(),
            uid: job.uid().unwrap_or_default(),
        });
        Self { message: messages.join("; "), created: created.collect(), warnings }
    }
}

/// The messages of one action, each followed by a newline.
#[derive(Default)]
struct Transcript(Mutex<String>);

impl Transcript {
    fn text(&self) -> String {
        self.0.lock().clone()
    }
}

impl Reporter for Transcript {
    fn report(&self, message: &str) {
        self.0.lock().extend([message, "\n"]);
    }
}

/// Runs `action`, which returns the Jobs that it created, and responds with what it reported.
/// Closing the page does not stop it halfway.
async fn perform(
    gateway: Gateway,
    action: impl AsyncFnOnce(&ApiClient) -> Result<Vec<Job>, ApiError> + Send + 'static,
) -> ActionResponse {
    gateway.mode.check_writable()?;
    run_on_thread(async move || {
        let output = Arc::new(Transcript::default());
        let client = ApiClient::new(gateway.client(), output.clone())
            .with_server_arguments(gateway.server_flags);
        match action(&client).await {
            Ok(jobs) => Ok(Json(ActionResult::new(&output.text(), &jobs))),
            Err(mut error) => {
                // The output says what was changed before the failure.
                error.message.insert_str(0, &output.text());
                Err(error)
            }
        }
    })
    .await
}
