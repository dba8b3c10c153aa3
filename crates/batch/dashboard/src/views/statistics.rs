//! The duration and resource use of a Job's attempts, next to what its containers request.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Path, State},
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as QuantityText;
use piecework_api::quantity::Quantity;
use piecework_batch_api::statistics::{ContainerStatistics, JobStatistics, StatisticsBuilder};
use piecework_jobs::history::AttemptFilter;
use serde::Serialize;

use super::{
    attempts::describe_dropped,
    job_ref::{self, ResolvedJob},
    live_attempts::{MAX_PODS, sample_pods},
};
use crate::{ApiError, Gateway};

/// GET /namespaces/NAMESPACE/jobs/JOB/statistics
#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS), ts(rename = "JobStatistics"))]
pub(crate) struct StatisticsView {
    containers: Vec<ContainerView>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
struct ContainerView {
    #[serde(flatten)]
    statistics: ContainerStatistics,
    requests: DeclaredResources,
    limits: DeclaredResources,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS), ts(optional_fields))]
struct DeclaredResources {
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_cores: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory_bytes: Option<i64>,
}

impl DeclaredResources {
    fn parse(list: &BTreeMap<String, QuantityText>) -> Self {
        let parse = |name: &str| Quantity::parse(&list.get(name)?.0).ok();
        Self {
            cpu_cores: parse("cpu").map(|cpu| cpu.milli() as f64 / 1000.0),
            memory_bytes: parse("memory").map(|memory| memory.value()),
        }
    }
}

pub(super) async fn get_statistics(
    State(gateway): State<Gateway>,
    Path(target): Path<(String, String)>,
) -> Result<Json<StatisticsView>, ApiError> {
    let job = job_ref::resolve(&gateway, target, None).await?;
    let mut warnings = Vec::from_iter(describe_dropped(&job));
    let measured = read_statistics(&job, &mut warnings).await?.containers;
    let pod_spec = job.run.job.spec.and_then(|spec| spec.template.spec).unwrap_or_default();
    let containers = pod_spec.containers.into_iter().map(|container| {
        let statistics = measured.iter().find(|entry| entry.name == container.name).cloned();
        let resources = container.resources.unwrap_or_default();
        let limits = resources.limits.unwrap_or_default();
        // Requests default to limits in Pods, but not in templates.
        let mut requests = limits.clone();
        requests.extend(resources.requests.unwrap_or_default());
        ContainerView {
            statistics: ContainerStatistics {
                name: container.name,
                ..statistics.unwrap_or_default()
            },
            requests: DeclaredResources::parse(&requests),
            limits: DeclaredResources::parse(&limits),
        }
    });
    Ok(Json(StatisticsView { containers: containers.collect(), warnings }))
}

async fn read_statistics(
    job: &ResolvedJob,
    warnings: &mut Vec<String>,
) -> Result<JobStatistics, ApiError> {
    if let Some((history, record)) = &job.archive {
        match history.get_statistics(record).await.map_err(ApiError::from) {
            Err(error) if job.run.exists => {
                warnings.push(format!("Cannot read the history: {}", error.message))
            }
            result => return result,
        }
    }
    warnings.push(format!(
        "Without history, durations are whole seconds from at most {MAX_PODS} existing Pods, and \
         CPU and memory use are unknown."
    ));
    let sample = sample_pods(job, &AttemptFilter::default(), "status.phase!=Pending").await?;
    let mut builder = StatisticsBuilder::default();
    sample.attempts.iter().for_each(|observed| builder.add(&observed.attempt));
    Ok(builder.build())
}
