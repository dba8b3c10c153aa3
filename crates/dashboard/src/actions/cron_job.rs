//! Triggers, suspends and resumes CronJobs.

use axum::extract::{Path, State};
use piecework_cli::commands::{suspend, trigger::start_job};

use super::{ActionResponse, perform};
use crate::Gateway;

pub(super) async fn trigger(
    State(gateway): State<Gateway>,
    Path((namespace, name)): Path<(String, String)>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    perform(gateway, async move |context| {
        let job = start_job(context, &namespace, &name).await?;
        let name = job["metadata"]["name"].as_str().unwrap_or_default();
        context.terminal.write_line(&format!("job.batch/{name} created"))?;
        Ok(vec![job])
    })
    .await
}

pub(super) async fn set_suspended<const SUSPEND: bool>(
    State(gateway): State<Gateway>,
    Path((namespace, name)): Path<(String, String)>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    perform(gateway, async move |context| {
        suspend::update_cron_job(context, &namespace, &name, SUSPEND).await?;
        Ok(Vec::new())
    })
    .await
}
