//! Links Pods to the records of their Jobs.

use std::sync::Arc;

use jiff::SignedDuration;
use piecework_api::{meta, owner::GroupKind};
use piecework_batch_api::{
    extensions::COMMAND_ANNOTATION,
    history::{
        Attempt, AttemptEntry, ContainerRole, PARENT_JOB_LABEL, PARENT_JOB_UID_LABEL,
        SERVICE_LABEL, STOPPED_REASON,
    },
};
use piecework_history::{AttemptSource, Error, Fence};
use piecework_json::{
    Projection::{self, All, AllBut, Nothing, Only},
    Value,
};
use piecework_store::Entry;

use super::{
    History,
    backlog::Recording,
    executor::Pool,
    find_kind, has_code, stopped,
    unreported::{self, PodEvent},
};
use crate::{
    error::ApiResult,
    request::query::Query,
    storage::{
        list_options::{self, ListMode},
        lookup, scan,
    },
};

/// How far the times of an attempt may be ahead of this server's clock.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);
const CONTAINER_FIELDS: Projection =
    Only(&[("name", All), ("resources", All), ("restartPolicy", All)]);
/// The fields from which attempts are derived.
const POD_FIELDS: Projection = Only(&[
    ("metadata", AllBut(&[("managedFields", Nothing)])),
    (
        "spec",
        Only(&[
            ("containers", CONTAINER_FIELDS),
            ("initContainers", CONTAINER_FIELDS),
            ("nodeName", All),
        ]),
    ),
    ("status", All),
]);

/// The Job that a Pod belongs to.
pub(crate) struct JobReference<'a> {
    pub(crate) name: &'a str,
    pub(crate) uid: &'a str,
    /// The role of all its containers, if the Pod belongs to the Job only through its labels.
    indirect_role: Option<ContainerRole>,
}

/// Returns the Job that controls a Pod, that its labels name, or that orphaned it.
pub(crate) fn find_owner(pod: &Value) -> Option<JobReference<'_>> {
    let labels = &pod["metadata"]["labels"];
    let (name, uid, indirect_role) = match meta::controller(pod) {
        Some(owner) if GroupKind::JOB.matches_json(owner) => (&owner["name"], &owner["uid"], None),
        None if labels[PARENT_JOB_UID_LABEL].is_null() => (
            &labels["batch.kubernetes.io/job-name"],
            &labels["batch.kubernetes.io/controller-uid"],
            None,
        ),
        _ => {
            let is_service = !labels[SERVICE_LABEL].is_null();
            let role = if is_service { ContainerRole::Service } else { ContainerRole::Child };
            (&labels[PARENT_JOB_LABEL], &labels[PARENT_JOB_UID_LABEL], Some(role))
        }
    };
    Some(JobReference { name: name.as_str()?, uid: uid.as_str()?, indirect_role })
}

pub(super) fn decode_partial(entry: &Entry) -> Option<Value> {
    let fields = POD_FIELDS.apply(str::from_utf8(&entry.value).ok()?)?;
    piecework_json::from_slice(fields.as_bytes()).ok()
}

impl History {
    /// Returns the Pod with this name and UID, if it exists.
    pub(crate) async fn find_pod(
        &self,
        namespace: &str,
        name: &str,
        uid: &str,
    ) -> ApiResult<Option<Value>> {
        let pod =
            lookup::find(&self.storage, find_kind("v1", "Pod")?, Some(namespace), name).await?;
        Ok(pod.map(|pod| pod.object.clone()).filter(|pod| meta::uid(pod) == uid))
    }

    /// Calls `visitor` with each Pod that matches a field selector.
    pub(super) async fn visit_pods(
        &self,
        selector: &str,
        mut visitor: impl FnMut(Value) + Send,
    ) -> ApiResult<()> {
        let kind = find_kind("v1", "Pod")?;
        let query = Query::parse(Some(&format!("fieldSelector={selector}")));
        let options = list_options::parse(&query, kind, ListMode::List)?;
        scan::visit(&self.storage, kind, None, &options, &mut |item| {
            item.into_object().map(&mut visitor)
        })
        .await?;
        Ok(())
    }

    pub(super) async fn find_job_of(&self, pod: &Value) -> ApiResult<Option<Value>> {
        let Some(owner) = find_owner(pod) else { return Ok(None) };
        let job = self.find_job(meta::namespace(pod), owner.name).await?;
        Ok(job.filter(|job| meta::uid(job) == owner.uid))
    }

    /// Decides whether a reported attempt has failed, if the deletion of `pod` stopped it or kept
    /// it from starting. The report of a process that ended by itself is never changed.
    pub(crate) async fn classify_report(
        &self,
        pod: &Value,
        attempt: &mut Attempt,
    ) -> ApiResult<()> {
        if attempt.reason == STOPPED_REASON {
            stopped::classify(attempt, pod, self.find_job_of(pod).await?.as_ref());
        } else if attempt.failed
            && attempt.exit_code.is_none()
            && meta::is_deleting(pod)
            && pod["metadata"]["annotations"][COMMAND_ANNOTATION] != "true"
            && let Some(job) = self.find_job_of(pod).await?
        {
            attempt.failed = stopped::counts_as_failure(&job, pod);
        }
        Ok(())
    }

    /// Adds the attempts in a Pod's status that its node has not reported.
    pub(super) async fn record_pod(&self, pod: &Value, event: PodEvent) -> ApiResult<()> {
        let Some(owner) = find_owner(pod) else { return Ok(()) };
        let has_succeeded = pod["status"]["phase"] == "Succeeded";
        let job = if has_succeeded { None } else { self.find_job_of(pod).await? };
        let entries: Vec<_> = unreported::derive(pod, event, job.as_ref(), self.storage.now())?
            .into_iter()
            .map(|mut attempt| {
                if let Some(role) = owner.indirect_role {
                    attempt.mark_indirect(role);
                }
                AttemptEntry { attempt, inline_output: None }
            })
            .collect();
        if entries.is_empty() {
            return Ok(());
        }
        self.record_or_defer(Recording::Attempts {
            namespace: meta::namespace(pod).to_owned(),
            job_name: owner.name.to_owned(),
            job_uid: owner.uid.to_owned(),
            entries,
        })
        .await
    }

    /// Limits a reported attempt's times to the near future, and keeps the attempts of child and
    /// service Pods from counting as results.
    pub(crate) fn normalize(&self, attempt: &mut Attempt) {
        // Every hour of an attempt becomes a permanent row of the usage ledger, so a wrong clock
        // could fill it.
        let latest = self.storage.now() + MAX_CLOCK_SKEW;
        attempt.started_at = attempt.started_at.map(|time| time.min(latest));
        attempt.finished_at = attempt.finished_at.min(latest);
        // A node reports their errors as failures, but they are no failures of the Job.
        if let role @ (ContainerRole::Child | ContainerRole::Service) = attempt.container_role {
            attempt.mark_indirect(role);
        }
    }

    /// Adds attempts to one of this server's records in `namespace`. If the record is missing, the
    /// Job called `job_name` is recorded first.
    pub(crate) async fn record_attempts(
        &self,
        namespace: &str,
        job_uid: &str,
        mut entries: Vec<AttemptEntry>,
        source: AttemptSource,
        job_name: Option<&str>,
        fence: Fence,
    ) -> ApiResult<()> {
        let origin = self.resolve_origin(namespace).await?;
        entries.iter_mut().for_each(|entry| self.normalize(&mut entry.attempt));
        let entries = Arc::new(entries);
        let write = |entries: Arc<Vec<AttemptEntry>>| {
            let origin = origin.clone();
            let uid = job_uid.to_owned();
            let namespace = namespace.to_owned();
            self.executor.run(Pool::Write, move |archive| {
                // The author of a Pod can name a Job of another namespace as its owner.
                let job = archive.get_summary(&uid)?;
                if job.origin != origin || job.record.metadata.namespace != namespace {
                    return Err(Error::Gone(uid));
                }
                archive.record_fenced_attempts(&uid, &entries, source, fence)
            })
        };
        let result = write(entries.clone()).await;
        if has_code(&result, 404)
            && let Some(name) = job_name
            && let Some(job) = self.find_job(namespace, name).await?
            && meta::uid(&job) == job_uid
        {
            self.record_job(&job).await?;
            return write(entries).await;
        }
        result
    }
}
