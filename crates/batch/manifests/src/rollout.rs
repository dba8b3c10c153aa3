//! Creates the objects of manifests one stage at a time, after a check of all their Jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::{Pin, pin},
    time::Duration,
};

use piecework_batch_api::sweep::MANIFESTS_ANNOTATION;
use piecework_client::untyped::{
    ApiClient, Failure, Reporter,
    object::{SelectedObject, wait_for_deletion},
};
use piecework_jobs::{
    command::portability::forget_options,
    object::{access::set_annotation, fields::is_job},
    submit::{inputs, plan::JobPlan, submission::Submission},
    suggestion::suggest,
    verdict::record_settings,
};
use serde_json::json;

use crate::{
    apply::{ApplyOutcome, apply_one},
    bare_pods,
    check::providers::list_job_pods,
    companions::is_companion,
    definitions,
    document::Document,
    error::{INTERRUPTED, RunError},
    fields::{get_namespace, get_type},
    limits::{
        HELM_HOOK_SECONDS, HOOK_DELETION_TIMEOUT, INTERRUPTED_CREATION_TIMEOUT,
        WEBHOOK_STARTUP_TIMEOUT,
    },
    manifests::Manifests,
    services::{Services, is_service},
    stages::{Stage, annotations::HELM_HOOK, plan_stages},
    webhooks,
};

/// What a submission creates beside its Jobs. The default has nothing.
#[derive(Default)]
pub struct Rollout {
    /// The Jobs, by the index of their document.
    plans: BTreeMap<usize, JobPlan>,
    /// What the run has created and not deleted, with its UID, by the index of its document.
    created: BTreeMap<usize, (SelectedObject, String)>,
    pub services: Services,
    /// How many Jobs at the end of the submission's are followed only in a later stage.
    pub deferred: usize,
    /// The Pods that do work without a Job.
    bare_pods: Vec<SelectedObject>,
    /// Set if the manifest has webhooks, and services that may answer them.
    serves_webhooks: bool,
}

impl Rollout {
    /// Checks and completes the Jobs, of which the planned one becomes a document, and returns the
    /// stages.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot run a Job as specified, or if a request fails.
    pub async fn prepare(
        &mut self,
        submission: &mut Submission<'_>,
        manifests: &mut Manifests,
        reporter: &dyn Reporter,
    ) -> Result<Vec<Stage>, Failure> {
        let request = submission.request;
        self.services.timeout = manifests.timeout;
        self.services.is_temporary = request.is_ephemeral_server;
        let paths = manifests.companion_files.find_paths(manifests.objects());
        let companions = Vec::from_iter(manifests.objects().filter(|it| is_companion(it)).cloned());
        let documents = &mut manifests.documents;
        for name in BTreeSet::from_iter(documents.iter().filter_map(Document::namespace)) {
            submission.provide_namespace(name).await?;
        }
        let mut has_new_deadline = false;
        for (index, Document { object, .. }) in documents.iter().enumerate() {
            if let Some(mut plan) = JobPlan::from_manifest(object) {
                forget_options(&mut plan.job);
                let namespace = get_namespace(object, &request.namespace);
                let files = &manifests.companion_files;
                files.record(&mut plan.job, object, namespace, request.is_ephemeral_server);
                let deadline = &mut plan.job.spec.get_or_insert_default().active_deadline_seconds;
                if request.is_ephemeral_server
                    && object["metadata"]["annotations"][HELM_HOOK].is_string()
                    && deadline.is_none()
                {
                    *deadline = Some(HELM_HOOK_SECONDS);
                    has_new_deadline = true;
                }
                self.plans.insert(index, plan);
            } else if is_job(object) {
                // The server explains what is wrong with a malformed one.
                submission.post(object, "All").await?;
                return Err(Failure::usage(documents[index].format_message("", "is malformed")));
            }
        }
        if has_new_deadline {
            reporter.inform(&format!(
                "as in Helm, a hook has {HELM_HOOK_SECONDS}s; for more, set its activeDeadlineSeconds"
            ));
        }
        // The other Jobs may read or change a CronJob. One that needs `--adapt` has to stay away.
        if request.is_ephemeral_server && self.plans.len() > manifests.cron_jobs.len() {
            for cron_job in &manifests.cron_jobs {
                if submission.post(&cron_job.object, "All").await.is_ok() {
                    documents.push(cron_job.clone());
                }
            }
        }
        if let Some(plan) = manifests.planned.take() {
            documents.push(plan.encode()?.into());
            self.plans.insert(documents.len() - 1, *plan);
        }
        let stages = plan_stages(documents, request)?;
        if let Some(paths) = paths.filter(|_| request.is_ephemeral_server) {
            for JobPlan { job, .. } in self.plans.values_mut() {
                set_annotation(job, MANIFESTS_ANNOTATION, json!(paths).to_string());
                record_settings(job, &companions);
            }
        }
        self.serves_webhooks = documents.iter().any(|each| webhooks::adds_webhook(&each.object))
            && documents.iter().any(|each| is_service(&each.object));
        if self.serves_webhooks {
            submission.is_transient = is_webhook_starting;
        }
        submission.awaits_namespace = documents.iter().any(|each| each.kind() == "Namespace");
        let needs_dry_run = documents.len() > 1;
        submission.prepare(self.plans.values_mut(), needs_dry_run, reporter).await?;
        Ok(stages)
    }

    /// Replaces the Jobs among `documents` with what [`Self::prepare`] has made of them.
    pub fn write_jobs(&self, documents: &mut [Document]) -> Result<(), Failure> {
        for (index, plan) in &self.plans {
            documents[*index].object = plan.encode()?;
        }
        Ok(())
    }

    /// Applies the objects of `stage`, waits for the services and creates the Jobs.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or with the exit code [`INTERRUPTED`].
    pub async fn submit(
        &mut self,
        submission: &mut Submission<'_>,
        documents: &[Document],
        stage: &Stage,
        interrupt: impl Future,
        reporter: &dyn Reporter,
    ) -> Result<(), RunError> {
        let mut interrupt = pin!(interrupt);
        let Submission { client, request, .. } = *submission;
        submission.jobs.drain(..submission.jobs.len() - self.deferred);
        // An operator's own kinds pass through its webhooks.
        let (late, early): (Vec<usize>, Vec<usize>) = stage.objects.iter().partition(|&&index| {
            self.serves_webhooks && definitions::find(documents, &documents[index].object).is_some()
        });
        for index in early {
            let applying = self.apply(submission, documents, index, reporter);
            finish_creation(applying, interrupt.as_mut()).await?;
        }
        let job_pods = match self.services.list_names().next() {
            Some(_) => list_job_pods(documents, &request.namespace),
            None => Vec::new(),
        };
        // If nothing is left to create, a run that follows its Jobs verifies the services anyway.
        if request.detach || !(stage.is_last && stage.jobs.is_empty() && late.is_empty()) {
            let waiting = self.services.wait_until_ready(client, &job_pods, reporter);
            unless_interrupted(waiting, interrupt.as_mut()).await?;
        }
        for index in late {
            let applying = self.apply(submission, documents, index, reporter);
            finish_creation(applying, interrupt.as_mut()).await?;
        }
        // A hook of several phases replaces its earlier Job.
        unless_interrupted(self.delete(client, &stage.jobs, reporter), interrupt.as_mut()).await?;
        let plans = stage.jobs.iter().filter_map(|index| self.plans.get(index).cloned());
        create_jobs(submission, Vec::from_iter(plans), interrupt, reporter).await?;
        for (&index, job) in stage.jobs.iter().zip(&submission.jobs[self.deferred..]) {
            self.created.insert(index, (job.object.clone(), job.uid.clone()));
        }
        let deferred = Vec::from_iter(stage.deferred.iter().map(|index| &self.created[index].1));
        submission.jobs.sort_by_key(|job| deferred.contains(&&job.uid));
        self.deferred = deferred.len();
        Ok(())
    }

    /// Deletes the hooks that are due after `stage`, unless nothing has waited for its Jobs.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or if a hook does not disappear in time.
    pub async fn delete_hooks(
        &mut self,
        submission: &Submission<'_>,
        stage: &Stage,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        if submission.request.detach && !stage.jobs.is_empty() {
            return Ok(());
        }
        self.delete(submission.client, &stage.deletions, reporter).await
    }

    /// Waits after the last stage for the Pods that do work without a Job, and for the services.
    ///
    /// # Errors
    ///
    /// Fails if one of them fails, or does not end or become ready in time.
    pub async fn verify(
        &mut self,
        client: &ApiClient,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        bare_pods::wait(client, &self.bare_pods, reporter).await?;
        self.services.verify(client, reporter).await
    }

    /// Deletes the objects of these documents, if the run has created them.
    async fn delete(
        &mut self,
        client: &ApiClient,
        indexes: &[usize],
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        for index in indexes {
            let Some((object, uid)) = self.created.remove(index) else { continue };
            let name = object.qualified_name();
            let options = json!({"propagationPolicy": "Background", "preconditions": {"uid": uid}});
            match client.delete(&object.path(), &options).await {
                // A conflict means that another object has taken the name.
                Err(failure) if matches!(failure.code(), 404 | 409) => continue,
                result => result?,
            };
            let waiting = wait_for_deletion(client, &object, &uid);
            tokio::time::timeout(HOOK_DELETION_TIMEOUT, waiting).await.map_err(|_| {
                Failure::usage(format!(
                    "timed out deleting the hook {name}; check its finalizers, and the Pods that \
                     use it"
                ))
            })??;
            reporter.inform(&format!("{name} deleted, as its hook policy asks"));
        }
        Ok(())
    }

    async fn apply(
        &mut self,
        submission: &mut Submission<'_>,
        documents: &[Document],
        index: usize,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let document = &documents[index];
        let Submission { client, request, .. } = *submission;
        let mut object = document.object.clone();
        let namespace = get_namespace(&document.object, &request.namespace);
        if inputs::is_chunk(&object) {
            return submission.create_input(namespace, &object).await;
        }
        let mut remark = String::new();
        if request.is_ephemeral_server && document.kind() == "CronJob" && object["spec"].is_object()
        {
            object["spec"]["suspend"] = true.into();
            remark = " and suspended: a temporary server runs no schedules".into();
        } else if let ("CronJob", Some(name)) =
            (document.kind(), object["metadata"]["name"].as_str())
        {
            remark = format!("; to run it now: {}", suggest(client, namespace, &["trigger", name]));
        }
        let (resource, outcome, stored) = if object["metadata"]["name"].is_string() {
            let resources = &submission.resources;
            let send =
                || apply_one(client, resources, Some(namespace), object.clone(), "Strict", "");
            submission.retry(send).await?
        } else {
            let resource = submission.resources.find_for_object(&object)?.clone();
            (resource, ApplyOutcome::Created, submission.post(&object, "").await?)
        };
        let name = stored["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let applied = SelectedObject { resource, namespace: namespace.to_owned(), name };
        let verb = format!("{outcome:?}").to_lowercase();
        reporter.inform(&format!("{} {verb}{remark}", applied.qualified_name()));
        definitions::register(client, &mut submission.resources, &stored).await?;
        let uid = stored["metadata"]["uid"].as_str().unwrap_or_default();
        // A chart may define an object twice, once as a hook.
        if outcome == ApplyOutcome::Created || self.created.values().any(|(_, own)| own == uid) {
            self.created.insert(index, (applied.clone(), uid.to_owned()));
        }
        if webhooks::is_configuration(&stored) && outcome == ApplyOutcome::Created {
            self.services.add_webhook_configuration(applied, &stored);
        } else if definitions::is_definition(&stored) && !request.is_ephemeral_server {
            self.services.add_definition(applied.name);
        } else if bare_pods::is_work(&stored, documents) {
            self.bare_pods.push(applied);
        } else if is_service(&stored) || get_type(&stored) == ("v1", "Pod") {
            self.services.add(applied, stored, outcome == ApplyOutcome::Created);
        }
        Ok(())
    }
}

/// An operator can be ready before it listens or has published its certificate.
fn is_webhook_starting(failure: &Failure, elapsed: Duration) -> bool {
    (webhooks::is_call_failure(failure) || webhooks::is_conversion_failure(failure))
        && elapsed < WEBHOOK_STARTUP_TIMEOUT
}

/// Creates prepared Jobs with their inputs, until `interrupt` completes.
///
/// # Errors
///
/// Fails if a request fails, or with the exit code [`INTERRUPTED`].
pub async fn create_jobs(
    submission: &mut Submission<'_>,
    plans: impl IntoIterator<Item = JobPlan>,
    interrupt: impl Future,
    reporter: &dyn Reporter,
) -> Result<(), RunError> {
    let mut interrupt = pin!(interrupt);
    for mut plan in plans {
        finish_creation(submission.create_inputs(&plan), interrupt.as_mut()).await?;
        finish_creation(submission.create_job(&mut plan, reporter), interrupt.as_mut()).await?;
    }
    unless_interrupted(submission.set_owners(), interrupt).await
}

/// Runs `work` until `interrupt` completes.
///
/// # Errors
///
/// Returns the error of `work`, or one with the exit code [`INTERRUPTED`].
pub async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, impl Into<RunError>>>,
    interrupt: impl Future,
) -> Result<T, RunError> {
    tokio::select! {
        biased;
        result = work => result.map_err(Into::into),
        _ = interrupt => Err(RunError { message: "interrupted".into(), exit_code: INTERRUPTED }),
    }
}

/// After an interrupt, the server may still create the object, and deleting it needs the response.
async fn finish_creation(
    creating: impl Future<Output = Result<(), Failure>>,
    interrupt: Pin<&mut impl Future>,
) -> Result<(), RunError> {
    let mut creating = pin!(creating);
    let result = unless_interrupted(&mut creating, interrupt).await;
    if result.as_ref().is_err_and(|error| error.exit_code == INTERRUPTED) {
        let _ = tokio::time::timeout(INTERRUPTED_CREATION_TIMEOUT, creating).await;
    }
    result
}
