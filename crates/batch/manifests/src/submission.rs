//! Submits a workload: checks all its Jobs, then creates one stage at a time.
//!
//! Jobs are always newly created, so an existing Job with the same name is an error.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    pin::{Pin, pin},
};

use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::Namespace,
};
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    items::batch::{BATCH_ANNOTATION, find_conflicts},
    sweep::{MANIFESTS_ANNOTATION, find_original_uid, uses_resume},
};
use piecework_client::{
    path::cluster_path,
    untyped::{
        ApiClient, Failure, Reporter, append_query, discovery::Resources, format_help,
        object::SelectedObject,
    },
};
use piecework_explain::text::{count, neutralize, quote};
use piecework_jobs::{
    command::{
        caller::Caller, host, notice::find_own, passed_variables, portability, rerun::format_name,
        schedule::Schedule,
    },
    history::HistoryClient,
    limits::CLEANUP_TIMEOUT,
    object::{
        access::set_annotation,
        authorship::find_other_user,
        fields::{is_job, reads_stdin, uses_host},
        manifest::{read_job, write_job},
        requests::{decode, get_job},
        status::determine_outcome,
    },
    results::{
        collect::{CONFLICTS_DIRECTORY, collects_files},
        source::Patience,
    },
    resume,
    submit::{
        capacity,
        created::{self, CreatedJob, delete},
        dependencies, gang,
        inputs::{self, CreatedInput},
        name_reuse, notice, preflight,
        request::SubmitRequest,
        schedule, service_pods,
        transfer::TransferSettings,
        ttl,
        upload::check_stored,
    },
    suggestion::suggest,
    sweep::{SweepBase, SweepRun, refuse_unfinished},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    apply::{ApplyOutcome, apply_one, remove_resource_version},
    bare_pods,
    check::providers::list_job_pods,
    companions::is_companion,
    definitions,
    document::Document,
    error::{INTERRUPTED, RunError},
    fields::get_namespace,
    limits::{INTERRUPTED_CREATION_TIMEOUT, SERVICE_POLL_INTERVAL, WEBHOOK_STARTUP_TIMEOUT},
    services::{Services, is_service},
    stages::Stage,
    three_way_merge::LAST_APPLIED,
    webhooks,
    workload::Workload,
};

/// Creates the objects of a workload, and remembers those that must be removed.
pub struct Submission<'a> {
    client: &'a ApiClient,
    request: &'a SubmitRequest,
    resources: Resources,
    is_on_kubernetes: bool,
    history: Option<HistoryClient>,
    inputs: Vec<CreatedInput>,
    /// Set if the only Job keeps its files and records in a bucket.
    transfer: Option<TransferSettings<'a>>,
    /// The Jobs of all stages so far.
    all_jobs: Vec<CreatedJob>,
    /// The Jobs of the current stage that have been created.
    pub jobs: Vec<CreatedJob>,
    pub services: Services,
    /// The Pods that do work without a Job.
    bare_pods: Vec<SelectedObject>,
    /// Set if the manifest has webhooks, and services that may answer them.
    serves_webhooks: bool,
    /// Set if the caller has named the directory to which collected files return.
    has_upload: bool,
    /// Set if the only Job continues a sweep.
    base: Option<SweepBase>,
    /// The finished Job whose name a command takes.
    predecessor: Option<Box<Job>>,
    /// Set if the only Job becomes the template of a CronJob.
    schedule: Option<Schedule>,
    /// That CronJob, once it is stored.
    pub cron_job: Option<CronJob>,
}

impl Drop for Submission<'_> {
    /// Publishes the UIDs however the run ends, even if it is cancelled.
    fn drop(&mut self) {
        let uids = self.all_jobs.iter().map(|created| find_original_uid(&created.job).to_owned());
        self.request.original_uids.get_or_init(|| uids.collect());
    }
}

impl<'a> Submission<'a> {
    /// Checks and completes the Jobs of all stages, and stores their upload. On a running server,
    /// this creates no objects.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot run a Job as specified, or if a request fails.
    pub async fn prepare(
        client: &'a ApiClient,
        request: &'a SubmitRequest,
        workload: &mut Workload,
        reporter: &dyn Reporter,
    ) -> Result<Self, RunError> {
        let manifests = workload.companion_files.find_paths(workload.objects());
        let is_recorded = |object: &&Value| is_companion(object) && object["kind"] == "ConfigMap";
        let config_maps = Vec::from_iter(workload.objects().filter(is_recorded).cloned());
        let Workload {
            documents,
            is_generated,
            is_only_checked,
            is_named,
            resumes,
            sources,
            upload,
            base,
            schedule,
            ..
        } = workload;
        let is_manifest = documents.iter().any(|document| document.origin.has_source());
        let mut submission = Self {
            client,
            request,
            resources: Resources::discover(client).await?,
            is_on_kubernetes: !client.is_piecework().await?,
            history: HistoryClient::discover(client).await?,
            inputs: Vec::new(),
            transfer: None,
            has_upload: upload.is_some(),
            base: base.take(),
            schedule: schedule.take(),
            predecessor: None,
            cron_job: None,
            all_jobs: Vec::new(),
            jobs: Vec::new(),
            services: Services::default(),
            bare_pods: Vec::new(),
            serves_webhooks: documents.iter().any(|each| webhooks::adds_webhook(&each.object))
                && documents.iter().any(|each| is_service(&each.object)),
        };
        if request.is_ephemeral_server {
            create_namespaces(client, request, documents).await?;
        }
        let needs_dry_run = documents.len() > 1 || *is_only_checked;
        let creates_namespace = documents.iter().any(|document| document.kind() == "Namespace");
        let key_owner = request.caller.as_ref().filter(|_| !is_manifest);
        let mut jobs = Vec::new();
        for job in documents.iter_mut().map(|d| &mut d.object).filter(|object| is_job(object)) {
            job["metadata"]["namespace"] = json!(get_namespace(job, &request.namespace));
            remove_resource_version(job);
            // The server explains what is wrong with a malformed one.
            if let Some(mut typed) = read_job(job) {
                let passed = Vec::from_iter(passed_variables::list_names(&typed)).join(", ");
                if is_manifest && !passed.is_empty() {
                    return Err(RunError::rejected(neutralize(&format!(
                        "a manifest cannot take {passed} from your shell; refer to a key of an \
                         ordinary Secret, and create that with --secret"
                    ))));
                } else if submission.base.as_ref().is_some_and(|base| base.newest.is_some())
                    && !(*resumes || passed.is_empty())
                {
                    reporter.report(&neutralize(&format!("passing on {passed} from this shell")));
                }
                if is_manifest {
                    portability::forget_options(&mut typed);
                }
                if let Some(paths) = manifests.as_ref().filter(|_| request.is_ephemeral_server) {
                    set_annotation(&mut typed, MANIFESTS_ANNOTATION, json!(paths).to_string());
                    resume::record_config_maps(&mut typed, &config_maps);
                }
                if request.detach && reads_stdin(&typed) {
                    return Err(RunError::rejected(
                        "this command reads standard input, so it must be followed; use `piecework \
                         run --attach`, or `piecework rerun` without --detach",
                    ));
                }
                let caller = request.caller.as_ref().filter(|caller| {
                    *is_generated || host::runs_as(&typed, caller) || request.is_ephemeral_server
                });
                let is_scheduled = submission.schedule.is_some();
                submission.transfer =
                    TransferSettings::load(client, &mut typed, key_owner, is_scheduled).await?;
                if let Some(warning) = preflight::check(
                    client,
                    &mut typed,
                    caller,
                    request.is_ephemeral_server,
                    *is_generated,
                    sources,
                )
                .await?
                    && preflight::record_warning(request, &warning)
                {
                    reporter.inform(&warning);
                }
                capacity::check(client, &mut typed, request.detach).await?;
                notice::check(client, &mut typed, request).await?;
                preflight::check_history(client, &typed, request).await?;
                dependencies::remove_expired(client, &mut typed).await;
                match upload.as_ref() {
                    Some(upload) => {
                        upload.send(client, &mut typed, request.caller.as_ref(), reporter).await?
                    }
                    None => check_stored(client, &typed).await?,
                }
                let continues = submission.base.as_ref().is_some_and(|base| base.newest.is_some());
                // Only a name can be resumed, and a resume has recorded this when it was planned.
                if let Some(caller) = &request.caller
                    && (*is_named || continues)
                    && !(*resumes || is_scheduled)
                {
                    resume::record(client, &request.namespace, &mut typed, caller).await?;
                }
                if *is_generated && !(continues || is_scheduled || request.is_ephemeral_server) {
                    submission.predecessor =
                        name_reuse::find_predecessor(client, request, &typed).await?.map(Box::new);
                }
                write_job(job, &typed)?;
            }
            // Servers detect a name conflict last, after admission and validation.
            let replaces = submission.predecessor.is_some() || submission.schedule.is_some();
            if (needs_dry_run || submission.predecessor.is_some())
                && let Err(failure) = submission.post(job, "All").await
                && !(replaces && failure.has_reason("AlreadyExists"))
                && !(creates_namespace && matches!(failure.code(), 403 | 404))
            {
                return Err(submission.describe_rejection(job, failure).await);
            }
            jobs.push(job.clone());
        }
        for warning in dependencies::check(client, &jobs, request.is_ephemeral_server).await? {
            reporter.report(&warning);
        }
        Ok(submission)
    }

    /// Applies the objects of `stage`, waits for the services and creates the Jobs.
    ///
    /// # Errors
    ///
    /// Fails if a request fails, or with the exit code [`INTERRUPTED`].
    pub async fn submit(
        &mut self,
        documents: &[Document],
        stage: &Stage,
        interrupt: impl Future,
        reporter: &dyn Reporter,
    ) -> Result<(), RunError> {
        let mut interrupt = pin!(interrupt);
        self.jobs.clear();
        // An operator's own kinds pass through its webhooks.
        let (late, early): (Vec<usize>, Vec<usize>) = stage.objects.iter().partition(|&&index| {
            self.serves_webhooks && definitions::find(documents, &documents[index].object).is_some()
        });
        for index in early {
            let applying = self.apply(&documents[index], documents, reporter);
            finish_creation(applying, interrupt.as_mut()).await?;
        }
        let job_pods = match self.services.list_names().next() {
            Some(_) => list_job_pods(documents, &self.request.namespace),
            None => Vec::new(),
        };
        let waiting =
            self.services.wait_until_ready(self.client, stage.is_pre_install, &job_pods, reporter);
        unless_interrupted(waiting, interrupt.as_mut()).await?;
        for index in late {
            let applying = self.apply(&documents[index], documents, reporter);
            finish_creation(applying, interrupt.as_mut()).await?;
        }
        for &index in &stage.jobs {
            let creating = self.create_job(documents[index].object.clone(), reporter);
            finish_creation(creating, interrupt.as_mut()).await?;
        }
        // The inputs disappear with the server, and patching them would delay the first output.
        if self.request.is_ephemeral_server {
            return Ok(());
        }
        // The Jobs are running by now, so a command that follows them waits for its server.
        let patience = if self.request.detach { Patience::None } else { Patience::Endless };
        let setting = inputs::set_owners(self.client, &self.inputs, &self.all_jobs, patience);
        unless_interrupted(setting, interrupt).await
    }

    /// Waits for the Pods that do work without a Job.
    ///
    /// # Errors
    ///
    /// Fails if one of them fails or does not end in time.
    pub async fn wait_for_bare_pods(&self, reporter: &dyn Reporter) -> Result<(), Failure> {
        bare_pods::wait(self.client, &self.bare_pods, reporter).await
    }

    /// Makes the history of a local run keep the logs of the Pods beside its Jobs.
    pub async fn keep_service_logs(&self, reporter: &dyn Reporter) {
        if let Err(failure) = service_pods::keep_logs(self.client, &self.all_jobs).await {
            reporter.warn(&format!("cannot keep the logs of the services: {failure}"));
        }
    }

    async fn apply(
        &mut self,
        document: &Document,
        documents: &[Document],
        reporter: &dyn Reporter,
    ) -> Result<(), RunError> {
        let Self { client, request, .. } = *self;
        let mut object = document.object.clone();
        let namespace = get_namespace(&document.object, &request.namespace);
        if inputs::is_chunk(&object) {
            return Ok(inputs::create(client, namespace, &object, &mut self.inputs).await?);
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
            let resources = &self.resources;
            let send =
                || apply_one(client, resources, Some(namespace), object.clone(), "Strict", "");
            self.retry_while_webhooks_start(send).await?
        } else {
            let resource = self.resources.find_for_object(&object)?.clone();
            (resource, ApplyOutcome::Created, self.post(&object, "").await?)
        };
        let name = stored["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let applied = SelectedObject { resource, namespace: namespace.to_owned(), name };
        let verb = format!("{outcome:?}").to_lowercase();
        reporter.inform(&format!("{} {verb}{remark}", applied.qualified_name()));
        definitions::register(client, &mut self.resources, &stored).await?;
        if webhooks::is_configuration(&stored) && outcome == ApplyOutcome::Created {
            self.services.add_webhook_configuration(applied, &stored);
        } else if definitions::is_definition(&stored) && !request.is_ephemeral_server {
            self.services.add_definition(applied.name);
        } else if is_service(&stored) {
            self.services.add(applied, stored, outcome == ApplyOutcome::Created);
        } else if bare_pods::is_work(&stored, documents) {
            self.bare_pods.push(applied);
        }
        Ok(())
    }

    async fn create_job(
        &mut self,
        mut job: Value,
        reporter: &dyn Reporter,
    ) -> Result<(), RunError> {
        let client = self.client;
        if let Some(earlier) = self.predecessor.take() {
            name_reuse::release(client, &earlier).await?;
        }
        if let Some(mut typed) = read_job(&job) {
            if self.schedule.is_some() {
                // A Job of the schedule's own name must not fail the dry run.
                job["metadata"]["name"] = format!("{}-run-0", typed.name_any()).into();
            }
            let caller = self.check_caller(&job, &typed, reporter).await?;
            gang::assign_port(client, &mut typed).await?;
            // A scheduled run joins the queue when it is due.
            if is_command(&typed.metadata)
                && !self.request.is_ephemeral_server
                && self.schedule.is_none()
            {
                created::record_submission_time(&mut typed);
            }
            inputs::create_environment(client, &mut typed, caller, &mut self.inputs).await?;
            let own = self.request.caller.as_ref();
            inputs::create_passed_variables(client, &mut typed, own, &mut self.inputs).await?;
            if let Some(transfer) = &self.transfer {
                transfer.apply(client, &mut typed, &mut self.inputs, reporter).await?;
            }
            if let Some(times) = &self.schedule {
                let cron_job = times.wrap(&typed)?;
                let inputs = &mut self.inputs;
                let storing = schedule::store(client, self.request, cron_job, inputs, reporter);
                self.cron_job = Some(Box::pin(storing).await?);
                return Ok(());
            }
            write_job(&mut job, &typed)?;
        }
        let original_ttl = if self.request.detach { None } else { ttl::extend(&mut job) };
        if let Some(base) = &self.base {
            base.ensure_current(client, &self.request.namespace).await?;
        }
        let stored = self.post_job(&job, "").await?;
        let mut created = CreatedJob::new(&self.resources, stored, original_ttl)?;
        created.is_on_kubernetes = self.is_on_kubernetes;
        created.history = self.history.clone();
        let base = self.base.take().unwrap_or_default();
        created.earlier = base.parts.into();
        if let Some(newest) = base.newest.filter(|_| !self.request.detach) {
            self.remove_replaced(&base.replaceable, &newest, reporter);
        }
        let server = (self.request.server.as_ref())
            .map(|server| format!(" {}", server.describe(&created.object.namespace)));
        let name = match is_command(&created.job.metadata) {
            true => format!("job/{}", created.object.name),
            false => created.object.qualified_name(),
        };
        // A resume has named its sweep, and the name of this run matters only on a server.
        if server.is_some() || !uses_resume(&created.job) || created.earlier.is_empty() {
            reporter.inform(&format!("{name} created{}", server.unwrap_or_default()));
        }
        self.all_jobs.push(created.clone());
        self.jobs.push(created.clone());
        Ok(gang::create_service(client, &created).await?)
    }

    /// Deletes the downloaded files of the results in `earlier` that are being replaced.
    fn remove_replaced(&self, paths: &[PathBuf], earlier: &SweepRun, reporter: &dyn Reporter) {
        // A file that stays is reported as a conflict when its successor arrives.
        let removed = paths.iter().filter(|path| std::fs::remove_file(path).is_ok()).count();
        if removed > 0 {
            let name =
                format_name(&earlier.job, &earlier.continuation.name, earlier.continuation.number);
            // Anywhere else, the next resume would take the copy for a change of the upload.
            let copy = format!("{CONFLICTS_DIRECTORY}/{name}");
            let command =
                suggest(self.client, &self.request.namespace, &["results", &name, "--dir", &copy]);
            let files = count(removed as u64, "collected file");
            reporter.report(&format!("removed {files} of stale results; for a copy: {command}"));
        }
    }

    /// Returns the caller, unless their variables would go to another user. Fails if that user's
    /// files would go to the current directory.
    async fn check_caller(
        &self,
        manifest: &Value,
        job: &Job,
        reporter: &dyn Reporter,
    ) -> Result<Option<&'a Caller>, RunError> {
        let Some(caller) = &self.request.caller else { return Ok(None) };
        let writes_here = collects_files(job) && !self.request.detach && !self.has_upload;
        let gets_variables = host::runs_as(job, caller) || find_own(job, caller).is_some();
        if self.request.is_ephemeral_server || !(writes_here || gets_variables) {
            return Ok(Some(caller));
        }
        // Unlike reading the Namespace, this needs no further permission.
        let admitted = self.post_job(manifest, "All").await?;
        match find_other_user(self.client, &decode(&admitted)?, caller).await? {
            None => Ok(Some(caller)),
            Some(user) if writes_here => Err(RunError::rejected(format!(
                "this Job would belong to {user}, and write to your directory; use `piecework \
                 submit` or `rerun --detach`, then `piecework results --dir DIR`"
            ))),
            Some(user) => {
                reporter.report(&format!(
                    "this Job belongs to {user}, so it runs without the variables of this shell; \
                     pass them with --env"
                ));
                Ok(None)
            }
        }
    }

    async fn post_job(&self, job: &Value, dry_run: &str) -> Result<Value, RunError> {
        match self.post(job, dry_run).await {
            Err(failure) => Err(self.describe_rejection(job, failure).await),
            Ok(stored) => Ok(stored),
        }
    }

    async fn describe_rejection(&self, job: &Value, failure: Failure) -> RunError {
        let exists = failure.code() == 409;
        let namespace = get_namespace(job, &self.request.namespace);
        if let Some(base) = self.base.as_ref().filter(|base| exists && base.newest.is_some()) {
            return base.describe_conflict(self.client, namespace).into();
        }
        let lacks_namespace = matches!(&failure, Failure::Status(status) if status["details"]["kind"] == "namespaces")
            && failure.is_not_found();
        let mut error = RunError::from(failure);
        if lacks_namespace {
            let manifest =
                format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace:?}}}}}");
            let apply =
                suggest(self.client, self.client.default_namespace(), &["apply", "-f", "-"]);
            let help = format_help(format!("to create it: echo {} | {apply}", quote(&manifest)));
            error.message += &format!("\n{help}");
        } else if exists {
            let name = job["metadata"]["name"].as_str().unwrap_or("NAME");
            // Deleting a Job that is running would end its work. One of this input is rolled back.
            if let Ok(other) = get_job(self.client, namespace, name).await
                && determine_outcome(&other).is_none()
                && self.all_jobs.iter().all(|own| own.job.metadata.uid != other.metadata.uid)
            {
                return refuse_unfinished(self.client, &other).into();
            }
            let command = suggest(self.client, namespace, &["delete", &format!("job/{name}")]);
            error.message += &format!("; delete it first with `{command}`, or use another name");
        } else if has_batch_conflicts(job) {
            error.message += "; to give each item its own Pod, add --batch off";
        }
        error
    }

    async fn post(&self, object: &Value, dry_run: &str) -> Result<Value, Failure> {
        let namespace = get_namespace(object, &self.request.namespace);
        let path = append_query(
            &self.resources.find_for_object(object)?.collection_path(Some(namespace)),
            &[
                ("fieldManager", "piecework-run"),
                ("fieldValidation", "Strict"),
                ("dryRun", dry_run),
            ],
        );
        self.retry_while_webhooks_start(|| self.client.post(&path, object)).await
    }

    /// An operator can be ready before it listens or has published its certificate.
    async fn retry_while_webhooks_start<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let started = Instant::now();
        loop {
            match send().await {
                Err(failure)
                    if self.serves_webhooks
                        && (webhooks::is_call_failure(&failure)
                            || webhooks::is_conversion_failure(&failure))
                        && started.elapsed() < WEBHOOK_STARTUP_TIMEOUT => {}
                result => return result,
            }
            sleep(SERVICE_POLL_INTERVAL).await;
        }
    }

    /// Deletes the inputs and the Jobs of the current stage.
    pub async fn roll_back(&self, reporter: &dyn Reporter) {
        for job in &self.jobs {
            if !clean_up(&job.format_title(), delete(self.client, job), reporter).await {
                return;
            }
        }
        self.delete_inputs(reporter).await;
    }

    /// Deletes the inputs, which may have no owner yet.
    pub async fn delete_inputs(&self, reporter: &dyn Reporter) {
        for CreatedInput { path, .. } in &self.inputs {
            if !clean_up(path, self.client.delete(path, &json!({})), reporter).await {
                return;
            }
        }
    }
}

/// Reports a failed deletion. Returns `false` if the server does not respond.
async fn clean_up<T>(
    name: &str,
    deletion: impl Future<Output = Result<T, Failure>>,
    reporter: &dyn Reporter,
) -> bool {
    let result = tokio::time::timeout(CLEANUP_TIMEOUT, deletion).await;
    let reason = match &result {
        Ok(Err(failure)) if !failure.is_not_found() => failure.to_string(),
        Ok(_) => return true,
        Err(_) => "the request timed out".to_owned(),
    };
    reporter.warn(&format!("failed to delete {name}: {reason}"));
    result.is_ok()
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
    creating: impl Future<Output = Result<(), RunError>>,
    interrupt: Pin<&mut impl Future>,
) -> Result<(), RunError> {
    let mut creating = pin!(creating);
    let result = unless_interrupted(&mut creating, interrupt).await;
    if result.as_ref().is_err_and(|error| error.exit_code == INTERRUPTED) {
        let _ = tokio::time::timeout(INTERRUPTED_CREATION_TIMEOUT, creating).await;
    }
    result
}

/// Creates the namespaces that the manifest uses, which an ephemeral server does not have yet.
async fn create_namespaces(
    client: &ApiClient,
    request: &SubmitRequest,
    documents: &[Document],
) -> Result<(), Failure> {
    let named = documents.iter().filter_map(Document::namespace);
    for name in named.chain([request.namespace.as_str()]).collect::<BTreeSet<&str>>() {
        // The annotation avoids a warning when the manifest's own Namespace is applied.
        let metadata = json!({"name": name, "annotations": {LAST_APPLIED: "{}"}});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        match client.post(&cluster_path::<Namespace>(), &namespace).await {
            Err(failure) if failure.code() != 409 => return Err(failure),
            _ => {}
        }
    }
    Ok(())
}

/// `--host` implies batches, so the user may not know of them.
fn has_batch_conflicts(job: &Value) -> bool {
    job["metadata"]["annotations"][BATCH_ANNOTATION].is_string()
        && decode(job).is_ok_and(|job| uses_host(&job))
        && !find_conflicts(&job["spec"].clone().into()).is_empty()
}
