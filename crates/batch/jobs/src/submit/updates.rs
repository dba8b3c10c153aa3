//! Merges the watches of a run's Jobs, their Pods and related Events.

use std::{collections::BTreeSet, future::ready};

use futures::{
    StreamExt, TryStreamExt,
    stream::{BoxStream, SelectAll},
};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Event, Pod},
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query},
};

use super::created::CreatedJob;
use crate::{
    history::bucket::watch_job,
    object::watch::{Update, watch},
};

/// A change that concerns a Job.
pub enum WatchUpdate {
    Job(Update<Job>),
    /// Pods that match the Job's selector.
    Pod(Update<Pod>),
    /// Events about failed Pod creations.
    FailedCreate(Vec<Event>),
    /// Warning Events for any Pod in the namespace.
    Warning(Vec<Event>),
}

/// Updates, each with the position of its Job.
pub type WatchUpdates = SelectAll<BoxStream<'static, (usize, Result<WatchUpdate, Failure>)>>;

/// Watches `jobs`. Errors about Events are dropped, because reading those may be forbidden.
pub fn watch_jobs(client: &ApiClient, jobs: &[CreatedJob]) -> WatchUpdates {
    let mut updates = WatchUpdates::new();
    let mut warnings = BTreeSet::new();
    for (index, job) in jobs.iter().enumerate() {
        let path = namespace_path::<Event>(&job.object.namespace);
        let events = |fields: &str| {
            let events = watch(client, &append_query(&path, &[("fieldSelector", fields)]));
            events.filter(|update| ready(update.is_ok())).map_ok(Update::into_existing)
        };
        let failed_creates = events(&format!("involvedObject.uid={},reason=FailedCreate", job.uid));
        let mut add = |stream: BoxStream<'static, _>| {
            updates.push(stream.map(move |update| (index, update)).boxed())
        };
        add(watch_job(client, &job.object.watch_path()).map_ok(WatchUpdate::Job).boxed());
        add(watch(client, &job.pods_path).map_ok(WatchUpdate::Pod).boxed());
        add(failed_creates.map_ok(WatchUpdate::FailedCreate).boxed());
        if warnings.insert(&job.object.namespace) {
            add(events("involvedObject.kind=Pod,type=Warning")
                .map_ok(WatchUpdate::Warning)
                .boxed());
        }
    }
    updates
}
