//! Triggers, suspends and resumes CronJobs.

use axum::extract::{Path, State};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_jobs::{
    control::{self, trigger::start_job},
    names::{Kind, Resolved},
    object::requests::{decode, get_cron_job},
};

use super::{ActionResponse, perform};
use crate::Gateway;

pub(super) async fn trigger(
    State(gateway): State<Gateway>,
    Path((namespace, name)): Path<(String, String)>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    perform(gateway, async move |client| {
        let job: Job = decode(&start_job(client, &namespace, &name).await?)?;
        let name = job.name_any();
        client.report(&format!("job.batch/{name} created"));
        Ok(vec![job])
    })
    .await
}

pub(super) async fn set_suspended<const SUSPEND: bool>(
    State(gateway): State<Gateway>,
    Path((namespace, name)): Path<(String, String)>,
) -> ActionResponse {
    gateway.mode.check_new_work()?;
    perform(gateway, async move |client| {
        let schedule = get_cron_job(client, &namespace, &name).await?;
        let schedule = Resolved::from_object(Kind::Schedule, &schedule.metadata);
        client.report(&control::set_cron_job_suspended(client, &schedule, SUSPEND).await?);
        Ok(Vec::new())
    })
    .await
}
