//! Finds the Job that a command means if it names none.

use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    history::JobRecord,
    sweep::{Continuation, DIRECTORY_ANNOTATION},
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query},
};
use piecework_reconcile::cron::trigger::parse_number;

use crate::{
    history::HistoryClient,
    object::{
        access::find_annotation,
        authorship::read_user,
        fields::{MANAGED_BY_LABEL, MANAGER},
        requests::{decode, list_typed},
    },
    sweep::is_here,
};

/// How far back the history is searched.
const MAX_RECORDS: usize = 2_000;

/// A Job that the user has started. Of two, the greater one is preferred.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastJob {
    /// Whether it was started in the current directory, or is a manifest.
    pub is_here: bool,
    /// By the clock of its server.
    pub started_at: Timestamp,
    /// The name of its sweep.
    pub name: String,
    /// Selects exactly this sweep: the UID of its original, or else its name.
    pub reference: String,
    /// Set if a history has it outside the client's default namespace.
    pub namespace: Option<String>,
}

/// Returns the Job that the user started last in the current directory, or else anywhere. Jobs that
/// a schedule, a failure or an operator has started do not count. Without a `namespace`, this
/// searches all namespaces of a history, or else the client's default.
pub async fn find(client: &ApiClient, namespace: Option<&str>) -> Result<Option<LastJob>, Failure> {
    let own = namespace.unwrap_or(client.default_namespace());
    let Some(history) = HistoryClient::discover_on_server(client).await? else {
        return find_on_kubernetes(client, own).await;
    };
    let user = read_user(client).await?.username;
    // The user may not be allowed to read other namespaces, or their records may fill the search.
    let last = find_in_history(client, &history, &user, Some(own)).await?;
    if namespace.is_some() {
        return Ok(last);
    }
    match find_in_history(client, &history, &user, None).await {
        Err(failure) if failure.code() == 403 => Ok(last),
        anywhere => Ok(last.max(anywhere?)),
    }
}

async fn find_in_history(
    client: &ApiClient,
    history: &HistoryClient,
    user: &Option<String>,
    namespace: Option<&str>,
) -> Result<Option<LastJob>, Failure> {
    let mut records = history.list(namespace, "", "").take(MAX_RECORDS);
    let mut last = None;
    while let Some(record) = records.try_next().await? {
        let is_here = is_here(record.directory.as_deref());
        if record.submitter != *user || is_automatic(&record) || (last.is_some() && !is_here) {
            continue;
        }
        // Only a single record has the manifest and the precise start.
        let record = history.find(&record.metadata.namespace, &record.metadata.uid).await?;
        let Some(record) = record.filter(|record| !is_notice(record)) else { continue };
        last = Some(LastJob {
            is_here,
            started_at: record.find_precise_start().unwrap_or(record.metadata.creation_timestamp),
            name: Continuation::from_record(&record).name,
            reference: record.rerun_of.unwrap_or(record.metadata.uid),
            namespace: Some(record.metadata.namespace)
                .filter(|namespace| namespace != client.default_namespace()),
        });
        if is_here {
            break;
        }
    }
    Ok(last)
}

/// Kubernetes does not record who created a Job, so only the commands of this directory count.
async fn find_on_kubernetes(
    client: &ApiClient,
    namespace: &str,
) -> Result<Option<LastJob>, Failure> {
    let selector = format!("{MANAGED_BY_LABEL}={MANAGER}");
    let path = append_query(&namespace_path::<Job>(namespace), &[("labelSelector", &selector)]);
    let jobs = list_typed::<Job>(client, &path).await?;
    let own = jobs.iter().filter(|job| {
        find_annotation(job, DIRECTORY_ANNOTATION).is_some_and(|path| is_here(Some(path)))
            && job.owner_references().is_empty()
    });
    let candidates = own.filter_map(|job| {
        let started_at = job.creation_timestamp()?.0;
        let name = Continuation::from_job(job).name;
        Some(LastJob { is_here: true, started_at, reference: name.clone(), name, namespace: None })
    });
    Ok(candidates.max())
}

/// A run that `piecework trigger` has started is the user's own.
fn is_automatic(record: &JobRecord) -> bool {
    let is_scheduled = |schedule| parse_number(schedule, &record.metadata.name).is_none();
    record.controller.is_some() || record.cron_job.as_deref().is_some_and(is_scheduled)
}

fn is_notice(record: &JobRecord) -> bool {
    let job = record.job.as_ref().and_then(|job| decode::<Job>(job).ok());
    job.is_some_and(|job| job.owner_references().iter().any(|owner| owner.kind == "Job"))
}
