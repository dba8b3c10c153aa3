//! What a run creates: one Job that piecework has planned, or the objects of manifests.

use k8s_openapi::api::{batch::v1::Job, core::v1::PodSpec};
use piecework_batch_api::{
    attempts::is_command,
    extensions::OOM_MEMORY_CAP_ANNOTATION,
    items::RERUN_OF_ANNOTATION,
    sweep::{Continuation, DIRECTORY_ANNOTATION},
};
use piecework_client::untyped::{ApiClient, Failure, Reporter};
use piecework_jobs::{
    command::caller::{Caller, StdinKind},
    object::{
        access::{find_annotation, job_spec, pod_spec},
        fields,
        manifest::read_job,
    },
    submit::{inputs::is_chunk, plan::JobPlan, request::SubmitRequest, submission::Submission},
};
use piecework_manifests::{
    adapt::{Adaptations, FieldOverride},
    check::Check,
    document::Document,
    error::{COMPLETE, RunError},
    manifests::Manifests,
    rollout::Rollout,
    stages::Stage,
};

/// The work of `run`, `submit` or `rerun`.
#[derive(Debug, Clone)]
pub enum Workload {
    /// A command or a rerun that needs no other objects.
    Command(Box<JobPlan>),
    Manifests(Manifests),
}

impl Workload {
    /// Combines a planned Job with the objects that it needs, if there are any.
    pub(super) fn new(plan: JobPlan, mut companions: Manifests) -> Self {
        if companions.documents.is_empty() {
            return Self::Command(plan.into());
        }
        companions.planned = Some(plan.into());
        Self::Manifests(companions)
    }

    /// Returns the Job of a command or a rerun.
    pub fn plan(&self) -> Option<&JobPlan> {
        match self {
            Self::Command(plan) => Some(plan),
            Self::Manifests(manifests) => manifests.planned.as_deref(),
        }
    }

    /// See [`Self::plan`].
    pub fn plan_mut(&mut self) -> Option<&mut JobPlan> {
        match self {
            Self::Command(plan) => Some(plan),
            Self::Manifests(manifests) => manifests.planned.as_deref_mut(),
        }
    }

    /// Returns the objects other than the planned Job.
    pub(crate) fn documents(&self) -> &[Document] {
        match self {
            Self::Command(_) => &[],
            Self::Manifests(manifests) => &manifests.documents,
        }
    }

    /// Returns the objects with the planned Job, but without its inputs.
    pub(super) fn list_all_documents(&self) -> Result<Vec<Document>, Failure> {
        let job = self.plan().map(JobPlan::encode).transpose()?;
        Ok(self.documents().iter().cloned().chain(job.map(Document::from)).collect())
    }

    fn iter_jobs(&self) -> impl Iterator<Item = Job> {
        let written = self.documents().iter().filter_map(|document| read_job(&document.object));
        written.chain(self.plan().map(|plan| plan.job.clone()))
    }

    /// Returns whether `test` holds for one of its Jobs.
    pub fn has_job(&self, test: impl Fn(&Job) -> bool) -> bool {
        self.iter_jobs().any(|job| test(&job))
    }

    /// Returns the Job if it has a name and is the only object apart from its inputs.
    pub fn find_only_job(&self) -> Option<Job> {
        let others = self.documents().iter().filter(|document| !is_chunk(&document.object));
        let is_alone = others.count() + usize::from(self.plan().is_some()) == 1;
        self.iter_jobs().next().filter(|job| is_alone && job.metadata.name.is_some())
    }

    /// Returns whether this is one Job that runs a command, which a manifest can be too.
    pub fn is_command(&self) -> bool {
        self.find_only_job().is_some_and(|job| is_command(&job.metadata))
    }

    /// Returns the valid specs of its Pods and Pod templates.
    pub fn list_pod_specs(&self) -> Vec<PodSpec> {
        let mut specs = Vec::from_iter(self.plan().map(|plan| pod_spec(&plan.job).clone()));
        if let Self::Manifests(manifests) = self {
            specs.extend(manifests.iter_pod_specs());
        }
        specs
    }

    /// Returns whether a CronJob will be created.
    pub fn has_schedule(&self) -> bool {
        self.plan().is_some_and(|plan| plan.schedule.is_some())
            || matches!(self, Self::Manifests(manifests) if manifests.has_cron_job())
    }

    /// Returns the UID of the original Job if this is a rerun that creates claims.
    pub fn find_rerun_with_claims(&self) -> Option<&str> {
        self.documents().iter().find(|document| document.kind() == "PersistentVolumeClaim")?;
        find_annotation(&self.plan()?.job, RERUN_OF_ANNOTATION)
    }

    /// Returns the name and directory of the sweep that a rerun or a resume continues.
    pub fn find_continued_sweep(&self) -> Option<(String, String)> {
        let job = &self.plan().filter(|plan| plan.continues_sweep())?.job;
        let directory = find_annotation(job, DIRECTORY_ANNOTATION).unwrap_or_default();
        Some((Continuation::from_job(job).name, directory.to_owned()))
    }

    /// Returns whether the Job can read standard input directly. That takes a single attempt,
    /// because what it has read cannot be given to the next.
    pub fn can_share_stdin(&self, caller: &Caller) -> bool {
        self.find_only_job().as_ref().is_some_and(|job| {
            let retries = job_spec(job).backoff_limit_per_index.or(job_spec(job).backoff_limit);
            let may_prompt = caller.stdin == StdinKind::Terminal
                && fields::uses_host(job)
                && fields::is_single_command(job);
            (may_prompt || fields::reads_stdin(job))
                && !fields::has_terminal(job)
                && retries == Some(0)
                && find_annotation(job, OOM_MEMORY_CAP_ANNOTATION).is_none()
        })
    }

    /// Applies [`JobPlan::connect_caller`] to each Job.
    pub fn connect_caller(
        &mut self,
        caller: &Caller,
        is_local: bool,
        reporter: &dyn Reporter,
    ) -> Result<(), RunError> {
        if let Some(plan) = self.plan_mut() {
            plan.connect_caller(caller, is_local, reporter)?;
        } else if let Self::Manifests(manifests) = self {
            for Document { object, .. } in &mut manifests.documents {
                let Some(mut plan) = JobPlan::from_manifest(object) else { continue };
                plan.connect_caller(caller, is_local, reporter)?;
                *object = plan.encode()?;
            }
        }
        Ok(())
    }

    /// Applies `--set`, `--volume`, `--secret` and `--configmap`.
    pub fn supply(self, check: &Check<'_>) -> Result<Self, RunError> {
        match self {
            Self::Manifests(mut manifests) => {
                check.supply(&mut manifests)?;
                Ok(Self::Manifests(manifests))
            }
            Self::Command(_) if *check.options == Adaptations::default() => Ok(self),
            Self::Command(_) if check.options.adapt => Err(RunError::rejected(
                "--adapt changes manifests, and cannot be combined with Job options; remove it",
            )),
            Self::Command(mut plan) => {
                let mut manifests = Manifests::from_objects(vec![plan.encode()?]);
                check.supply(&mut manifests)?;
                let set = Vec::from_iter(
                    check.options.overrides.iter().map(FieldOverride::format_change),
                );
                for job in manifests.documents.extract_if(.., |each| fields::is_job(&each.object)) {
                    plan.replace_manifest(job.object, set.clone())?;
                }
                Ok(Self::new(*plan, manifests))
            }
        }
    }

    /// Passes the objects to `check`, and returns its count of deferred blockers. A command is
    /// checked only for `--check`, because its submission reports its problems by option.
    pub async fn check(
        &mut self,
        is_standalone: bool,
        check: impl AsyncFnOnce(&mut Manifests) -> Result<usize, RunError>,
    ) -> Result<usize, RunError> {
        match self {
            Self::Manifests(manifests) if manifests.planned.is_none() => check(manifests).await,
            _ if !is_standalone => Ok(0),
            _ => {
                let mut manifests = Manifests::default();
                for chunk in self.plan().iter().flat_map(|plan| &plan.inputs) {
                    manifests.documents.push(fields::encode(chunk)?.into());
                }
                manifests.documents.extend(self.list_all_documents()?);
                check(&mut manifests).await
            }
        }
    }

    /// Applies `--resume`, if it is given. `on_running` gets a Job that is already doing the work.
    ///
    /// # Errors
    ///
    /// Fails like [`JobPlan::resume`], or with the exit code [`COMPLETE`] if no Job is needed.
    pub async fn resume(
        &mut self,
        client: &ApiClient,
        request: &SubmitRequest,
        on_running: impl FnOnce(&Job),
    ) -> Result<(), RunError> {
        let Some(plan) = self.plan_mut() else { return Ok(()) };
        let reason = plan.resume(client, request, on_running).await?;
        reason.map_or(Ok(()), |message| Err(RunError { message, exit_code: COMPLETE }))
    }

    /// Checks and completes the Jobs, and returns the stages. A command has one.
    pub(super) async fn prepare(
        &mut self,
        submission: &mut Submission<'_>,
        rollout: &mut Rollout,
        reporter: &dyn Reporter,
    ) -> Result<Vec<Stage>, Failure> {
        match self {
            Self::Command(plan) => {
                submission.prepare([&mut **plan], false, reporter).await?;
                Ok(vec![Stage { jobs: vec![0], ..Stage::default() }])
            }
            Self::Manifests(manifests) => rollout.prepare(submission, manifests, reporter).await,
        }
    }
}
