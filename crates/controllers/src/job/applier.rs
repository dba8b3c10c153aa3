//! Carries out a Job's plan, stage by stage, through the API.
//!
//! In: the Job the plan was made for, the plan. Out: writes, facts for the memory, Events after success. Never: another order, a stage
//! after a failed one, except that Pods are still created when somebody forbids to take a finalizer away.

use super::{instrumentation, new_pods::NewPods, quota_waiters, state::Memory};
use crate::{
    metrics::Metrics,
    writes::{self, Done, FIELD_MANAGER, each, may_have_happened, namespace_terminating, said},
};
use futures::future::join_all;
use k8s_openapi::api::{
    batch::v1::{Job, JobStatus},
    core::v1::Pod,
};
use kube::{Client, api::PropagationPolicy};
use piecework_client::Api;
use piecework_client::{
    clock::Clock,
    informer::Cache,
    metadata_only,
    owner::object_reference,
    patch::{Patch, is_conflict, patch},
    recorder::{EventNote, EventType, Recorder},
};
use piecework_reconcile::{
    job::{Fact, Plan, Stage, StatusWrite, claim, conditions::SUCCESS_CRITERIA_MET},
    ownership::{self, ObjectRef, TRACKING_FINALIZER},
};
use serde_json::json;
use std::sync::Arc;

#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("{what}: {source}")]
    Request { what: &'static str, source: Box<kube::Error> },
    #[error("the Job was deleted or replaced since it was read; no Pod is adopted")]
    JobChanged,
    /// The Job goes with its namespace: the plan ends here, and there is nothing to try again (spec/jobs.md 4.8).
    #[error("the namespace is going away")]
    NamespaceTerminating,
    #[error("unable to create pods, no labels")]
    NoLabels,
    /// `got_some`: other Pods were created before.
    #[error("a quota has no room for more Pods: {lacks}")]
    NoRoom { lacks: String, got_some: bool },
}

impl ApplyError {
    /// The server's answer, if it will be the same the next time.
    fn refusal(&self) -> Option<&kube::Error> {
        let ApplyError::Request { source, .. } = self else { return None };
        matches!(&**source, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 422)).then_some(source)
    }
}

fn request(what: &'static str) -> impl Fn(kube::Error) -> ApplyError {
    move |source| ApplyError::Request { what, source: Box::new(source) }
}

pub struct Applier {
    client: Client,
    recorder: Recorder,
    pods: Cache<Pod>,
    memory: Memory,
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
}

/// One plan on its way.
struct Run<'a> {
    applier: &'a Applier,
    /// As the plan was made for it.
    job: &'a Job,
    /// Its metadata and status after the last write.
    written: Option<Job>,
    new_pods: NewPods,
    uid: String,
    jobs: Api<Job>,
    pods: Api<Pod>,
}

impl Applier {
    pub fn new(client: Client, recorder: Recorder, pods: Cache<Pod>, memory: Memory, clock: Arc<dyn Clock>, metrics: Arc<Metrics>) -> Self {
        Applier { client, recorder, pods, memory, clock, metrics }
    }

    pub async fn apply(&self, job: &Job, mut plan: Plan) -> Result<(), ApplyError> {
        // As most are: each of a Job's own writes wakes it once more.
        if plan.stages.is_empty() && plan.events.is_empty() && plan.problems.is_empty() {
            return Ok(());
        }
        let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
        let mut run = Run {
            applier: self,
            uid: ownership::uid(&job.metadata).to_owned(),
            job,
            written: None,
            new_pods: NewPods::take(&mut plan).map_err(request("encode a Pod"))?,
            jobs: Api::namespaced(self.client.clone(), namespace),
            pods: Api::namespaced(self.client.clone(), namespace),
        };
        for problem in &plan.problems {
            run.tell(EventType::Warning, "UnsupportedField", problem.message.clone());
        }
        let mut events = plan.events.into_iter().peekable();
        while let Some(event) = events.next_if(|event| event.after_stage.is_none()) {
            run.tell(kind(event.warning), &event.reason, event.message);
        }
        let mut stages = plan.stages.into_iter().enumerate().peekable();
        while let Some((index, stage)) = stages.next() {
            let strips = matches!(stage, Stage::RemoveFinalizers(_));
            let outcome = run.stage(stage).await;
            // An admission webhook may do so for good, for one old Pod. The work goes on then, and only the end waits, as upstream. What
            // the new Pods replace is noted in the status already.
            if let Some(refusal) = outcome.as_ref().err().filter(|_| strips).and_then(ApplyError::refusal) {
                run.tell(EventType::Warning, "FailedRemoveFinalizer", format!("Error removing a finalizer: {}", said(refusal)));
                if let Some((_, creations)) = stages.find(|(_, stage)| matches!(stage, Stage::CreatePods(_))) {
                    run.stage(creations).await?;
                }
            }
            // What became of the Job is told after its new Pods, as upstream, also when they are refused.
            if outcome.is_ok() && matches!(stages.peek(), Some((_, Stage::CreatePods(_)))) {
                continue;
            }
            let applied = if outcome.is_ok() { Some(index) } else { index.checked_sub(1) };
            while let Some(event) = events.next_if(|event| event.after_stage <= applied) {
                run.tell(kind(event.warning), &event.reason, event.message);
            }
            outcome?;
        }
        Ok(())
    }
}

fn name_of(stage: &Stage) -> &'static str {
    match stage {
        Stage::ReleasePods(_) => "ReleasePods",
        Stage::AdoptPods(_) => "AdoptPods",
        Stage::DeletePods { .. } => "DeletePods",
        Stage::WriteStatus(_) => "WriteStatus",
        Stage::RemoveFinalizers(_) => "RemoveFinalizers",
        Stage::CreatePods(_) => "CreatePods",
    }
}

fn kind(warning: bool) -> EventType {
    if warning { EventType::Warning } else { EventType::Normal }
}

impl Run<'_> {
    fn newest(&self) -> &Job {
        self.written.as_ref().unwrap_or(self.job)
    }

    fn status(&self) -> Option<&JobStatus> {
        self.newest().status.as_ref()
    }

    fn tell(&self, event_type: EventType, reason: &str, message: String) {
        let note = EventNote { object: object_reference(self.newest()), event_type, reason: reason.to_owned(), message };
        self.applier.recorder.publish(note);
    }

    fn learn(&self, fact: Fact) {
        self.applier.memory.learn(&self.uid, fact);
    }

    /// The Pod as the cache shows it now.
    fn shown(&self, pod: &ObjectRef) -> Option<Arc<Pod>> {
        let key = format!("{}/{}", pod.namespace, pod.name);
        self.applier.pods.get(&key).filter(|shown| ownership::uid(&shown.metadata) == pod.uid)
    }

    async fn stage(&mut self, stage: Stage) -> Result<(), ApplyError> {
        let name = name_of(&stage);
        self.carry_out(stage).await?;
        // The crash driver lets servers die at these lines.
        tracing::trace!(job = self.job.metadata.name, stage = name, "applied");
        Ok(())
    }

    async fn carry_out(&mut self, stage: Stage) -> Result<(), ApplyError> {
        match stage {
            Stage::ReleasePods(pods) => {
                let owner = [self.uid.clone()];
                let requests = pods.iter().map(|pod| writes::drop_owners(&self.pods, pod, &owner, &[TRACKING_FINALIZER]));
                each(requests.collect()).await.map_err(request("release a Pod"))
            }
            Stage::AdoptPods(pods) => self.adopt(&pods).await,
            Stage::DeletePods { pods, uncounted } => each(pods.iter().map(|pod| self.delete(pod, uncounted)).collect()).await,
            Stage::WriteStatus(write) => self.write_status(*write).await,
            Stage::RemoveFinalizers(pods) => each(pods.iter().map(|pod| self.strip(pod, false)).collect()).await,
            Stage::CreatePods(_) => self.create().await,
        }
    }

    async fn adopt(&self, pods: &[ObjectRef]) -> Result<(), ApplyError> {
        let name = self.job.metadata.name.as_deref().unwrap_or_default();
        let fresh = self.jobs.get_opt(name).await.map_err(request("read the Job before adopting"))?;
        if !fresh.is_some_and(|fresh| ownership::uid(&fresh.metadata) == self.uid && fresh.metadata.deletion_timestamp.is_none()) {
            return Err(ApplyError::JobChanged);
        }
        let owner = claim::owner_reference(self.job);
        let adopt = |pod: &ObjectRef| {
            let document = json!({"metadata": {
                "uid": pod.uid, "resourceVersion": pod.resource_version, "ownerReferences": [owner], "finalizers": [TRACKING_FINALIZER]}});
            let (api, name) = (self.pods.clone(), pod.name.clone());
            async move { patch::<Pod>(&api, &name, FIELD_MANAGER, &Patch::Strategic(document)).await }
        };
        each(pods.iter().map(adopt).collect()).await.map_err(request("adopt a Pod"))
    }

    async fn strip(&self, pod: &ObjectRef, unchanged: bool) -> Result<(), ApplyError> {
        let stored =
            writes::remove_finalizer(&self.pods, pod, TRACKING_FINALIZER, unchanged).await.map_err(request("remove a finalizer"))?;
        let overtaken = || {
            let Some(shown) = self.shown(pod) else { return true };
            let written = stored.as_ref().and_then(|stored| stored.resource_version.as_ref()?.parse().ok());
            // A Pod that goes with its last finalizer makes no new version: the answer has that which the cache still shows, finalizer and
            // all. To take this for the news would count the Pod twice.
            let tracked = ownership::has_finalizer(&shown.metadata, TRACKING_FINALIZER);
            let versions = ownership::revision(&shown.metadata).zip(written);
            versions.is_some_and(|(shown, written)| shown > written || (shown == written && !tracked))
        };
        self.applier.memory.learn_unless(&self.uid, Fact::FinalizerRemoved { pod_uid: pod.uid.clone() }, overtaken);
        Ok(())
    }

    async fn delete(&self, pod: &ObjectRef, uncounted: bool) -> Result<(), ApplyError> {
        let pod_uid = pod.uid.clone();
        // Somebody else's deletion may have come into the cache since the decision; waiting to see it once more would hold the Job up.
        let overtaken = || self.shown(pod).is_none_or(|shown| shown.metadata.deletion_timestamp.is_some());
        let asked = Fact::DeletionAsked { pod_uid: pod_uid.clone(), at: self.applier.clock.now() };
        self.applier.memory.learn_unless(&self.uid, asked, overtaken);
        let outcome = async {
            if uncounted {
                self.strip(pod, true).await?;
            }
            writes::delete(&self.pods, pod, PropagationPolicy::Background).await.map_err(request("delete a Pod"))
        };
        match outcome.await {
            Ok(Done::Now) => {
                self.tell(EventType::Normal, "SuccessfulDelete", format!("Deleted pod: {}", pod.name));
                Ok(())
            }
            Ok(Done::WasGone) => {
                self.learn(Fact::DeletionFailed { pod_uid });
                Ok(())
            }
            Err(error) => {
                self.learn(Fact::DeletionFailed { pod_uid });
                // A Pod that has changed since the decision is looked at again when the cache shows it; nothing went wrong.
                if let ApplyError::Request { source, .. } = &error
                    && !is_conflict(source)
                {
                    self.tell(EventType::Warning, "FailedDelete", format!("Error deleting: {}", said(source)));
                }
                Err(error)
            }
        }
    }

    async fn write_status(&mut self, write: StatusWrite) -> Result<(), ApplyError> {
        // Whoever writes a status cannot change the specification, so it stays at home.
        let mut sent = Job { metadata: self.newest().metadata.clone(), spec: None, status: Some(write.status) };
        sent.metadata.managed_fields = None;
        let mut answer = metadata_only::replace_status(&self.jobs, FIELD_MANAGER, &sent).await;
        if answer.as_ref().is_err_and(wants_success_policy) {
            if let Some(conditions) = sent.status.as_mut().and_then(|status| status.conditions.as_mut()) {
                conditions.retain(|condition| condition.type_ != SUCCESS_CRITERIA_MET);
            }
            answer = metadata_only::replace_status(&self.jobs, FIELD_MANAGER, &sent).await;
        }
        sent.metadata.resource_version = answer.map_err(request("write the status"))?.resource_version;
        instrumentation::status_written(&self.applier.metrics, self.job, [self.status(), sent.status.as_ref()], write.terminal);
        self.written = Some(sent);
        self.learn(Fact::StatusWritten {
            job_uid: self.uid.clone(),
            resource_version: self.newest().metadata.resource_version.clone().unwrap_or_default(),
            backoff: write.backoff,
            terminal: write.terminal,
            at: self.applier.clock.now(),
        });
        Ok(())
    }

    async fn create(&mut self) -> Result<(), ApplyError> {
        let NewPods { bodies, lack_labels, are_retries } = std::mem::take(&mut self.new_pods);
        if lack_labels {
            self.tell(EventType::Warning, "FailedCreate", format!("Error creating: {}", ApplyError::NoLabels));
            self.learn(Fact::CreationsFailed { count: 0 });
            return Err(ApplyError::NoLabels);
        }
        let asked = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let was_refused = self.applier.memory.was_refused(&self.uid);
        self.learn(Fact::CreationsAsked { count: asked(bodies.len()), at: self.applier.clock.now() });
        // Upstream begins with one and doubles, so that a refusal costs one request. Where the Job has Pods, creating some is known to
        // work, unless that was refused the last time.
        let status = self.status();
        let known_to_work = status.map_or(0, |status| status.active.unwrap_or(0).saturating_add(status.succeeded.unwrap_or(0)));
        let noted = status.and_then(|status| status.uncounted_terminated_pods.as_ref()?.succeeded.as_ref()).map_or(0, Vec::len);
        let reason = instrumentation::creation_reason(self.job, status, are_retries);
        let known_to_work = if was_refused { 0 } else { usize::try_from(known_to_work).unwrap_or(0).saturating_add(noted).max(1) };
        let (mut rest, mut created) = (bodies.into_iter(), 0);
        while rest.len() > 0 {
            let now = known_to_work.saturating_add(created).clamp(1, rest.len());
            let requests = rest.by_ref().take(now).map(|pod| metadata_only::create_encoded(&self.pods, FIELD_MANAGER, pod));
            let outcomes = join_all(requests).await;
            let mut failed = Vec::new();
            for outcome in outcomes {
                match outcome {
                    Ok(pod) => self.tell(EventType::Normal, "SuccessfulCreate", format!("Created pod: {}", pod.name.unwrap_or_default())),
                    Err(error) => failed.push(error),
                }
            }
            let count = failed.len();
            created += now - count;
            self.applier.metrics.pods_created(reason, (now - count) as u64, count as u64);
            let doubted = failed.iter().filter(|error| may_have_happened(error)).count();
            if let Some(error) = failed.into_iter().next() {
                self.learn(Fact::CreationsFailed { count: asked(count - doubted + rest.len()) });
                if doubted > 0 {
                    self.learn(Fact::CreationsInDoubt { count: asked(doubted), at: self.applier.clock.now() });
                }
                if namespace_terminating(&error) {
                    return Err(ApplyError::NamespaceTerminating);
                }
                self.tell(EventType::Warning, "FailedCreate", format!("Error creating: {}", said(&error)));
                return Err(match quota_waiters::lacking(&error) {
                    Some(lacks) => ApplyError::NoRoom { lacks, got_some: created > 0 },
                    None => request("create a Pod")(error),
                });
            }
        }
        Ok(())
    }
}

/// Kubernetes 1.30 takes `SuccessCriteriaMet` only from Jobs with a success policy, and `Complete` of all others without it.
fn wants_success_policy(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.code == 422 && status.message.contains("SuccessCriteriaMet=True for Job without SuccessPolicy")
}
