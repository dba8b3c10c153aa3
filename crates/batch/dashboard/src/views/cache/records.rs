//! Summaries of the history's records, which have no watch.
//!
//! The newest records are read separately, so they stay current however large the history is.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use futures::TryStreamExt;
use piecework_client::untyped::{ApiClient, limits::LIST_PAGE_SIZE};
use piecework_explain::JobState;
use piecework_jobs::history::HistoryClient;

use super::throttle::Throttle;
use crate::{
    ApiError, Gateway,
    views::{job_row::JobEntry, warnings::Warnings},
};

/// Older records are neither listed nor searched.
const MAX_RECORDS: usize = 100_000;

/// The records of each namespace that is in use.
#[derive(Default)]
pub struct RecordCache(Throttle<RecordList>);

#[derive(Default)]
struct RecordList {
    /// Newest first.
    entries: Vec<Arc<JobEntry>>,
    warnings: Warnings,
}

impl RecordCache {
    /// Appends the records of Jobs that are not in `jobs`, and corrects the start of the others.
    /// Failures become warnings.
    pub async fn append_archived(
        &self,
        gateway: &Gateway,
        namespace: Option<&str>,
        jobs: &mut Vec<Arc<JobEntry>>,
        warnings: &mut Warnings,
    ) {
        for limit in [LIST_PAGE_SIZE, MAX_RECORDS] {
            let read = read_records(gateway.api(), namespace.map(str::to_owned), limit);
            let records = match self.0.start(format!("{namespace:?}/{limit}"), read).wait().await {
                Ok(records) => records,
                Err(error) => return warnings.add_failure("the history", &error),
            };
            records.warnings.0.iter().for_each(|warning| warnings.add(warning));
            append_missing(jobs, &records.entries);
            if records.entries.len() < limit {
                return;
            }
        }
        warnings.add(format!("Only the newest {MAX_RECORDS} Jobs of the history are included."));
    }
}

fn append_missing(jobs: &mut Vec<Arc<JobEntry>>, records: &[Arc<JobEntry>]) {
    let rows: HashMap<_, _> =
        records.iter().map(|record| (&*record.row.uid, &record.row)).collect();
    for job in jobs.iter_mut().filter(|job| !job.has_recorded_start) {
        if let Some(record) = rows.get(job.row.uid.as_str()) {
            let job = Arc::make_mut(job);
            job.row.started_at = record.started_at;
            if record.state == JobState::Cancelled {
                // The status also counts the Pods that the cancellation has stopped.
                job.row.failed = job.row.failed.min(record.failed);
            }
            job.has_recorded_start = true;
        }
    }
    let known: HashSet<&str> = jobs.iter().map(|job| &*job.row.uid).collect();
    let missing = records.iter().filter(|record| !known.contains(&*record.row.uid));
    let mut missing = missing.cloned().collect();
    jobs.append(&mut missing);
}

async fn read_records(
    client: ApiClient,
    namespace: Option<String>,
    limit: usize,
) -> Result<RecordList, ApiError> {
    let mut list = RecordList::default();
    let Some(history) = HistoryClient::discover(&client).await? else {
        list.warnings.add_history_failure(None);
        return Ok(list);
    };
    let mut records = history.list(namespace.as_deref(), "", "");
    while list.entries.len() < limit
        && let Some(record) = records.try_next().await?
    {
        list.entries.push(Arc::new(JobEntry::from_record(&record)));
    }
    Ok(RecordList { warnings: Warnings(client.warnings()), ..list })
}
