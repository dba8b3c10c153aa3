//! Checks planned Jobs against a server and creates them, whether they are commands or manifests.
//!
//! Jobs are always newly created, so an existing Job with the same name is an error.

use std::{path::PathBuf, time::Duration};

use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::Namespace,
};
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    sweep::{find_original_uid, uses_resume},
};
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure, Reporter, append_query, discovery::Resources},
};
use piecework_explain::text::{count, neutralize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    capacity,
    created::{self, CreatedJob, delete},
    dependencies, dropped_fields, gang,
    inputs::{self, CreatedInput},
    name_reuse, notice,
    plan::{JobOrigin, JobPlan},
    preflight, quota, rejection,
    request::SubmitRequest,
    schedule,
    transfer::TransferSettings,
    ttl,
    upload::check_stored,
};
use crate::{
    command::{caller::Caller, host, notice::find_own, passed_variables, rerun::format_name},
    history::{HistoryClient, bucket::save_new},
    limits::{CLEANUP_TIMEOUT, WEBHOOK_POLL_INTERVAL},
    object::{
        authorship::find_other_user,
        fields::{encode, is_job, reads_stdin},
        requests::decode,
    },
    results::{
        collect::{CONFLICTS_DIRECTORY, collects_files},
        source::Patience,
    },
    suggestion::suggest,
    sweep::SweepRun,
    verdict,
};

/// Creates Jobs, and remembers what must be removed if that fails halfway.
pub struct Submission<'a> {
    pub client: &'a ApiClient,
    pub request: &'a SubmitRequest,
    pub resources: Resources,
    /// Set if a Job's namespace may not exist until other objects have been created.
    pub awaits_namespace: bool,
    /// Set for `--check`, which creates no Job, and tries the Pods itself.
    pub is_only_checked: bool,
    /// Says whether to repeat a creation that is still failing after this long.
    pub is_transient: fn(&Failure, Duration) -> bool,
    is_on_kubernetes: bool,
    history: Option<HistoryClient>,
    inputs: Vec<CreatedInput>,
    /// Set if the only Job keeps its files and records in a bucket.
    transfer: Option<TransferSettings<'a>>,
    /// The finished Job whose name the only Job takes.
    predecessor: Option<Box<Job>>,
    /// The Jobs that have been created, in any stage.
    pub all_jobs: Vec<CreatedJob>,
    /// The Jobs of the current stage that have been created.
    pub jobs: Vec<CreatedJob>,
    /// The CronJob of `--schedule`, once it is stored.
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
    /// Asks the server what it serves.
    pub async fn new(client: &'a ApiClient, request: &'a SubmitRequest) -> Result<Self, Failure> {
        let submission = Self {
            client,
            request,
            resources: Resources::discover(client).await?,
            awaits_namespace: false,
            is_only_checked: false,
            is_transient: |_, _| false,
            is_on_kubernetes: !client.is_piecework().await?,
            history: HistoryClient::discover(client).await?,
            inputs: Vec::new(),
            transfer: None,
            predecessor: None,
            all_jobs: Vec::new(),
            jobs: Vec::new(),
            cron_job: None,
        };
        submission.provide_namespace(&request.namespace).await?;
        Ok(submission)
    }

    /// Creates a namespace if the server is temporary, and so has none of the user's.
    pub async fn provide_namespace(&self, name: &str) -> Result<(), Failure> {
        if !self.request.is_ephemeral_server {
            return Ok(());
        }
        // The annotation avoids a warning when a manifest's own Namespace is applied.
        let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "{}"});
        let metadata = json!({"name": name, "annotations": annotations});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        match self.client.post(&cluster_path::<Namespace>(), &namespace).await {
            Err(failure) if failure.code() != 409 => Err(failure),
            _ => Ok(()),
        }
    }

    /// Checks and completes the Jobs, and stores their uploads, but creates no objects. Set
    /// `needs_dry_run` unless the next request would create the only Job.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot run a Job as specified, or if a request fails.
    pub async fn prepare(
        &mut self,
        plans: impl IntoIterator<Item = &mut JobPlan>,
        needs_dry_run: bool,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let needs_dry_run = needs_dry_run || self.is_only_checked;
        let mut jobs = Vec::new();
        for plan in plans {
            Box::pin(self.complete(plan, reporter)).await?;
            let job = plan.encode()?;
            // Servers detect a name conflict last, after admission and validation.
            let replaces = self.predecessor.is_some() || plan.schedule.is_some();
            if (needs_dry_run || self.predecessor.is_some() || !plan.inputs.is_empty())
                && let Err(failure) = self.post(&job, "All").await
                && !(replaces && failure.has_reason("AlreadyExists"))
                && !(self.awaits_namespace && matches!(failure.code(), 403 | 404))
            {
                return Err(rejection::explain(self, plan, failure).await);
            }
            jobs.push(job);
        }
        let is_temporary = self.request.is_ephemeral_server;
        for warning in dependencies::check(self.client, &jobs, is_temporary).await? {
            reporter.report(&warning);
        }
        Ok(())
    }

    async fn complete(
        &mut self,
        plan: &mut JobPlan,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let Self { client, request, .. } = *self;
        let is_temporary = request.is_ephemeral_server;
        let is_built = plan.origin == JobOrigin::Options;
        let is_manifest = plan.origin == JobOrigin::Manifest;
        let is_scheduled = plan.schedule.is_some();
        let continues = plan.has_earlier_run();
        let JobPlan { job, given, upload, .. } = plan;
        job.metadata.namespace.take_if(|name| name.is_empty());
        job.metadata.namespace.get_or_insert_with(|| request.namespace.clone());
        job.metadata.resource_version = None;
        let passed = Vec::from_iter(passed_variables::list_names(job)).join(", ");
        if is_manifest && !passed.is_empty() {
            return Err(Failure::usage(neutralize(&format!(
                "a manifest cannot take {passed} from your shell; refer to a key of an ordinary \
                 Secret, and create that with --secret"
            ))));
        } else if continues && !(given.resume || passed.is_empty()) {
            reporter.report(&neutralize(&format!("passing on {passed} from this shell")));
        }
        if request.detach && reads_stdin(job) {
            return Err(Failure::usage(
                "this command reads standard input, so it must be followed; use `piecework run \
                 --attach`, or `piecework rerun` without --detach",
            ));
        }
        let caller = request.caller.as_ref();
        let local = caller.filter(|caller| is_built || is_temporary || host::runs_as(job, caller));
        let key_owner = caller.filter(|_| !is_manifest);
        self.transfer = TransferSettings::load(client, job, key_owner, is_scheduled).await?;
        let sources = &given.sources;
        if let Some(warning) = preflight::check(
            client,
            job,
            local,
            is_temporary,
            plan.origin,
            sources,
            self.is_only_checked,
        )
        .await?
            && preflight::record_warning(request, &warning)
        {
            reporter.inform(&warning);
        }
        capacity::check(client, job, request.detach).await?;
        if !(is_temporary || self.is_only_checked) {
            quota::check(client, &job.namespace().unwrap_or_default(), job).await;
        }
        notice::check(client, job, request).await?;
        preflight::check_history(client, job, request).await?;
        dependencies::remove_expired(client, job).await;
        match upload {
            Some(upload) => upload.send(client, job, caller, reporter).await?,
            None => check_stored(client, job).await?,
        }
        // A resume has recorded this when it was planned.
        if let Some(caller) = caller.filter(|_| !given.resume) {
            verdict::record(client, &request.namespace, job, caller).await?;
        }
        if !(is_manifest || is_scheduled) {
            dependencies::pin(client, job).await;
        }
        if is_built && !(continues || is_scheduled || is_temporary) {
            self.predecessor =
                name_reuse::find_predecessor(client, request, job).await?.map(Box::new);
        }
        Ok(())
    }

    /// Creates a ConfigMap with input lines.
    pub async fn create_input(&mut self, namespace: &str, chunk: &Value) -> Result<(), Failure> {
        inputs::create(self.client, namespace, chunk, &mut self.inputs).await
    }

    /// Creates the inputs of a prepared Job.
    pub async fn create_inputs(&mut self, plan: &JobPlan) -> Result<(), Failure> {
        let namespace = plan.job.namespace().unwrap_or_default();
        for chunk in &plan.inputs {
            self.create_input(&namespace, &encode(chunk)?).await?;
        }
        Ok(())
    }

    /// Creates a prepared Job, or its CronJob, and the Secrets with its variables.
    pub async fn create_job(
        &mut self,
        plan: &mut JobPlan,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let Self { client, request, .. } = *self;
        if let Some(earlier) = self.predecessor.take() {
            name_reuse::release(client, &earlier).await?;
        }
        let caller = self.check_caller(plan, reporter).await?;
        let job = &mut plan.job;
        gang::assign_port(client, job).await?;
        // A scheduled run joins the queue when it is due.
        if is_command(&job.metadata) && !request.is_ephemeral_server && plan.schedule.is_none() {
            created::record_submission_time(job);
        }
        inputs::create_environment(client, job, caller, &mut self.inputs).await?;
        let own = request.caller.as_ref();
        inputs::create_passed_variables(client, job, own, &mut self.inputs).await?;
        if let Some(transfer) = &self.transfer {
            transfer.apply(client, job, &mut self.inputs, reporter).await?;
        }
        if let Some(times) = &plan.schedule {
            let cron_job = times.wrap(job)?;
            let storing = schedule::store(client, request, cron_job, &mut self.inputs, reporter);
            let stored = self.cron_job.insert(Box::pin(storing).await?);
            if self.is_on_kubernetes {
                let template = &encode(&*stored)?["spec"]["jobTemplate"];
                dropped_fields::report(client, &encode(&*job)?, template);
            }
            return Ok(());
        }
        let mut object = plan.encode()?;
        let original_ttl = if request.detach { None } else { ttl::extend(&mut object) };
        if let Some(base) = &plan.base {
            base.ensure_current(client, &request.namespace).await?;
        }
        let stored = self.post_job(plan, &object, "").await?;
        let mut created = CreatedJob::new(&self.resources, stored, original_ttl)?;
        created.job = save_new(client, created.job).await;
        created.is_on_kubernetes = self.is_on_kubernetes;
        created.history = self.history.clone();
        let base = plan.base.take().unwrap_or_default();
        created.earlier = base.parts.into();
        if let Some(newest) = base.newest.filter(|_| !request.detach) {
            self.remove_replaced(&base.replaceable, &newest, reporter);
        }
        let server = (request.server.as_ref())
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
        gang::create_service(client, &created).await
    }

    /// Makes the inputs last as long as the Jobs that have been created.
    pub async fn set_owners(&self) -> Result<(), Failure> {
        // The inputs disappear with the server, and patching them would delay the first output.
        if self.request.is_ephemeral_server {
            return Ok(());
        }
        // The Jobs are running by now, so a command that follows them waits for its server.
        let patience = if self.request.detach { Patience::None } else { Patience::Endless };
        inputs::set_owners(self.client, &self.inputs, &self.all_jobs, patience).await
    }

    /// Creates one Job that nothing follows or interrupts, and returns it. With `is_dry_run`, only
    /// checks it.
    pub async fn submit_detached(
        mut self,
        mut plan: JobPlan,
        is_dry_run: bool,
    ) -> Result<Option<Job>, Failure> {
        let reporter = self.client.reporter();
        if plan.origin == JobOrigin::Options {
            capacity::choose_parallelism(self.client, &mut plan.job).await?;
        }
        self.prepare([&mut plan], is_dry_run, reporter).await?;
        if is_dry_run {
            return Ok(None);
        }
        let creating = async {
            self.create_inputs(&plan).await?;
            self.create_job(&mut plan, reporter).await?;
            self.set_owners().await
        };
        if let Err(failure) = Box::pin(creating).await {
            self.roll_back(reporter).await;
            return Err(failure);
        }
        Ok(self.jobs.pop().map(|created| created.job))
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
        plan: &JobPlan,
        reporter: &dyn Reporter,
    ) -> Result<Option<&'a Caller>, Failure> {
        let Some(caller) = &self.request.caller else { return Ok(None) };
        let job = &plan.job;
        // With `--upload`, the caller has named the directory to which collected files return.
        let writes_here = collects_files(job) && !self.request.detach && plan.upload.is_none();
        let gets_variables = host::runs_as(job, caller) || find_own(job, caller).is_some();
        if self.request.is_ephemeral_server || !(writes_here || gets_variables) {
            return Ok(Some(caller));
        }
        let mut object = plan.encode()?;
        if plan.schedule.is_some() {
            // A Job of the schedule's own name must not fail the dry run.
            object["metadata"]["name"] = format!("{}-run-0", job.name_any()).into();
        }
        // Unlike reading the Namespace, this needs no further permission.
        let admitted = self.post_job(plan, &object, "All").await?;
        match find_other_user(self.client, &decode(&admitted)?, caller).await? {
            None => Ok(Some(caller)),
            Some(user) if writes_here => Err(Failure::usage(format!(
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

    async fn post_job(&self, plan: &JobPlan, job: &Value, dry_run: &str) -> Result<Value, Failure> {
        match self.post(job, dry_run).await {
            Err(failure) => Err(rejection::explain(self, plan, failure).await),
            stored => stored,
        }
    }

    /// Creates an object. `dry_run` is the query parameter of that name.
    pub async fn post(&self, object: &Value, dry_run: &str) -> Result<Value, Failure> {
        let own = object["metadata"]["namespace"].as_str().filter(|name| !name.is_empty());
        let namespace = own.unwrap_or(&self.request.namespace);
        let path = append_query(
            &self.resources.find_for_object(object)?.collection_path(Some(namespace)),
            &[
                ("fieldManager", "piecework-run"),
                ("fieldValidation", "Strict"),
                ("dryRun", dry_run),
            ],
        );
        let returned = self.retry(|| self.client.post(&path, object)).await?;
        if self.is_on_kubernetes && is_job(object) {
            dropped_fields::report(self.client, object, &returned);
        }
        Ok(returned)
    }

    /// Repeats `send` while its failure [is transient](Self::is_transient).
    pub async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<T, Failure> {
        let started = Instant::now();
        loop {
            match send().await {
                Err(failure) if (self.is_transient)(&failure, started.elapsed()) => {}
                result => return result,
            }
            sleep(WEBHOOK_POLL_INTERVAL).await;
        }
    }

    /// Deletes the inputs and the Jobs of the current stage.
    pub async fn roll_back(&self, reporter: &dyn Reporter) {
        for job in &self.jobs {
            let title = job.format_title();
            let deleting = async {
                delete(self.client, job).await?;
                reporter
                    .inform(&format!("{title} deleted, because the submission has not finished"));
                Ok::<_, Failure>(())
            };
            if !clean_up(&title, deleting, reporter).await {
                return;
            }
        }
        self.delete_inputs(reporter).await;
    }

    /// Deletes the inputs that it has created, which may have no owner yet.
    pub async fn delete_inputs(&self, reporter: &dyn Reporter) {
        for CreatedInput { path, .. } in self.inputs.iter().filter(|input| input.shared.is_none()) {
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
