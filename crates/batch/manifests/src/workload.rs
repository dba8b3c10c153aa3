//! Loads the objects of a run from manifests or from a command line, before any server is needed.

use std::collections::BTreeSet;

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_api::kinds::explain_unsupported;
use piecework_batch_api::{
    attempts::is_command,
    extensions::{Notice, OOM_MEMORY_CAP_ANNOTATION},
    items::{ItemIndexes, RERUN_OF_ANNOTATION},
    sweep::{Continuation, DIRECTORY_ANNOTATION},
};
use piecework_client::untyped::{ApiClient, Failure, Reporter};
use piecework_explain::{
    Argument,
    text::{neutralize, quote},
};
use piecework_jobs::{
    command::{
        build::{build, draw_name_suffix},
        caller::{Caller, StdinKind},
        files::mirror_output_directories,
        gang,
        gpus::GpuRequest,
        host, notice, passed_variables, portability, preview,
        rerun::narrow,
        schedule::Schedule,
        sources::{Grid, Source, read_file},
        spec::{CommandSpec, StalePolicy},
    },
    object::{
        access::{find_annotation, job_spec},
        fields,
        manifest::{read_job, write_job},
        requests::decode,
    },
    resume::{self, ResumePlan, Resumption, SharedFiles},
    submit::{capacity, inputs, request::SubmitRequest, upload::Upload},
    sweep::SweepBase,
};
use serde_json::Value;

use crate::{
    adapt::{devices, versions::is_built_in},
    companions::CompanionFiles,
    definitions::is_custom,
    document::Document,
    error::{COMPLETE, RunError},
    filter::ObjectFilter,
    finding::Report,
    foreign::may_be_work,
    read::read,
    remedy::command::format_command,
    selection::{self, Selection},
    stages, variables,
};

/// How to read manifests. Each field has the meaning of the corresponding flag of `piecework run`.
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    pub recursive: bool,
    pub variables: Vec<(String, String)>,
    pub filter: ObjectFilter,
    pub no_devices: bool,
    /// Set unless the objects go to a temporary server.
    pub is_lasting: bool,
    /// The user's arguments, which an error extends with its remedy unless they are empty.
    pub command_line: Vec<String>,
}

impl ReadOptions {
    /// Says how to get a Job into a run that has none, given the titles that `--only` could run.
    fn suggest_job(&self, alternatives: &[String]) -> String {
        match alternatives {
            [] if self.filter.only.is_empty() && self.filter.skip.is_empty() => {
                "add one, or use `piecework apply`".into()
            }
            [] => "change --only or --skip so that one remains".into(),
            [title] if !self.command_line.is_empty() => {
                let only = [Argument::Value("--only", title.clone())];
                format!("to select one, run:\n  {}", format_command(&self.command_line, &only))
            }
            titles => {
                let choices = Vec::from_iter(titles.iter().map(|title| quote(title)));
                neutralize(&format!("select one with --only {}", choices.join(" or --only ")))
            }
        }
    }
}

/// At least one Job or CronJob, and the objects to create before it.
#[derive(Debug, Clone, Default)]
pub struct Workload {
    pub documents: Vec<Document>,
    /// The CronJobs that were replaced by Jobs. They are validated, but not created.
    pub(crate) cron_jobs: Vec<Document>,
    /// What the hooks would lack under Helm, which does not see the edits of a run.
    pub(crate) hook_report: Report,
    /// Where the objects other than Jobs came from.
    pub(crate) companion_files: CompanionFiles,
    /// Set if the Job was built from this process's command line.
    pub(crate) is_generated: bool,
    /// The options of that command line that gave its items.
    pub(crate) sources: Vec<Source>,
    /// The files to store for the only Job.
    pub upload: Option<Upload>,
    /// Set for `--resume`, which [`Self::resume`] applies.
    pub resumes: bool,
    pub(crate) stale: Option<StalePolicy>,
    /// The files that must not be edited while a resumed command runs.
    pub shared_files: SharedFiles,
    /// Whether the command has a `--name`, under which it can be resumed.
    pub(crate) is_named: bool,
    /// Whether nothing will be created, so that only a dry run can find what the server rejects.
    pub is_only_checked: bool,
    /// Set if the only Job was planned from the state of a sweep.
    pub(crate) base: Option<SweepBase>,
    /// The `--gpus` that a rerun has yet to request.
    pub gpus: Option<GpuRequest>,
    /// Set if the only Job becomes the template of a CronJob.
    pub(crate) schedule: Option<Schedule>,
}

impl Workload {
    /// Wraps objects that come from no file.
    pub(crate) fn from_objects(objects: Vec<Value>, is_generated: bool) -> Self {
        let documents = objects.into_iter().map(Document::from).collect();
        Self { documents, is_generated, ..Self::default() }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Value> {
        self.documents.iter().map(|document| &document.object)
    }

    fn jobs(&self) -> impl Iterator<Item = Job> {
        self.objects().filter_map(read_job)
    }

    fn decode_only_job(&self) -> Option<Job> {
        read_job(&self.find_only_job()?.object)
    }

    /// Returns the UID of the original Job if this is a rerun that creates claims.
    pub fn find_rerun_with_claims(&self) -> Option<&str> {
        self.objects().find(|object| object["kind"] == "PersistentVolumeClaim")?;
        self.objects().find_map(|job| job["metadata"]["annotations"][RERUN_OF_ANNOTATION].as_str())
    }

    /// Builds the Job for a command, unless a source is empty. Blocks while it reads the sources.
    ///
    /// # Errors
    ///
    /// Fails if the input is unusable, the Job is invalid, or a named Job has no items.
    pub fn from_command(spec: &CommandSpec, caller: &Caller) -> Result<Option<Self>, Failure> {
        gang::check_options(spec)?;
        let mut grid = Grid::load(&spec.sources, &read_file)?;
        let is_empty = grid.as_ref().is_some_and(|grid| grid.count_items() == 0);
        if is_empty && spec.resume {
            grid.iter_mut().for_each(Grid::fill_empty_sources);
        } else if is_empty {
            // `results NAME` and `--after NAME` would take an earlier Job for this one.
            let Some(name) = &spec.name else { return Ok(None) };
            return Err(Failure::usage(format!(
                "cannot create job/{name}, because the input has no items; check the input, or \
                 remove --name to allow an empty one"
            )));
        }
        let (chunks, mut job) = build(spec, grid.as_ref(), caller, draw_name_suffix())?;
        if is_empty {
            narrow(&mut job, &ItemIndexes::default())?;
        }
        if let Some(directory) = spec.upload.as_ref().or(caller.directory.as_ref()) {
            mirror_output_directories(&mut job, directory);
        }
        let scan = |path| Upload::scan(path, &mut job, &chunks, Some(caller));
        let upload = spec.upload.as_deref().map(scan).transpose()?;
        let objects =
            chunks.into_iter().map(|chunk| fields::encode(&chunk)).chain([fields::encode(&job)]);
        Ok(Some(Self {
            sources: spec.sources.clone(),
            resumes: spec.resume,
            stale: spec.stale,
            is_named: spec.name.is_some(),
            upload,
            ..Self::from_objects(objects.collect::<Result<_, _>>()?, true)
        }))
    }

    /// Applies `--schedule`, whose value is `times`, to a command.
    pub fn set_schedule(&mut self, times: &str) -> Result<(), RunError> {
        let schedule = Schedule::parse(times)?;
        self.jobs().try_for_each(|job| schedule.wrap(&job).map(drop))?;
        self.schedule = Some(schedule);
        Ok(())
    }

    /// Changes the Job, if it was made from options.
    pub(crate) fn edit_command(&mut self, edit: impl FnOnce(&mut Job)) -> Result<(), Failure> {
        let job = self.documents.last_mut().filter(|_| self.is_generated);
        let Some(Document { object, .. }) = job else { return Ok(()) };
        let Some(mut job) = read_job(object) else { return Ok(()) };
        edit(&mut job);
        write_job(object, &job)
    }

    /// Chooses the default of `-j` for a new command on a running server.
    pub async fn choose_parallelism(&mut self, client: &ApiClient) -> Result<(), Failure> {
        let job = self.documents.last_mut().filter(|_| self.is_generated);
        let Some(Document { object, .. }) = job else { return Ok(()) };
        let mut job = decode(object)?;
        capacity::choose_parallelism(client, &mut job).await?;
        write_job(object, &job)
    }

    /// Returns the name and directory of the sweep that a rerun or a resume continues.
    pub fn find_continued_sweep(&self) -> Option<(String, String)> {
        let job = self.jobs().next().filter(|_| self.resumes || self.base.is_some())?;
        let directory = find_annotation(&job, DIRECTORY_ANNOTATION).unwrap_or_default();
        Some((Continuation::from_job(&job).name, directory.to_owned()))
    }

    /// Applies `--resume`, if it is set. `on_running` gets a Job that is already doing the work.
    ///
    /// # Errors
    ///
    /// Fails like [`resume::plan`], or with the exit code [`COMPLETE`] if no Job is needed.
    pub async fn resume(
        &mut self,
        client: &ApiClient,
        request: &SubmitRequest,
        on_running: impl FnOnce(&Job),
    ) -> Result<(), RunError> {
        if !self.resumes {
            return Ok(());
        }
        let chunks = self.decode_chunks()?;
        let Some(Document { object, .. }) = self.documents.last_mut() else { return Ok(()) };
        let mut job = decode(object)?;
        let command = Resumption {
            job: &mut job,
            inputs: &chunks,
            sources: &self.sources,
            upload: self.upload.as_mut(),
            policy: self.stale,
        };
        let message = match Box::pin(resume::plan(client, request, command)).await? {
            ResumePlan::Create(base, shared_files) => {
                self.shared_files = shared_files;
                self.base = Some(*base);
                return Ok(write_job(object, &job)?);
            }
            ResumePlan::Running(running) => {
                on_running(&running);
                format!("job/{} is already running these items", Continuation::from_job(&job).name)
            }
            ResumePlan::Empty => "the input has no items, so there is nothing to run".to_owned(),
        };
        Err(RunError { message, exit_code: COMPLETE })
    }

    fn decode_chunks(&self) -> Result<Vec<ConfigMap>, Failure> {
        self.objects().filter(|object| inputs::is_chunk(object)).map(decode).collect()
    }

    /// Passes the command of each item to `print`, quoted for a shell.
    ///
    /// # Errors
    ///
    /// Fails if a Job's inputs are not among the objects, or if `print` fails.
    pub fn print_commands(
        &self,
        print: &mut dyn FnMut(String) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let chunks = self.decode_chunks()?;
        self.jobs().try_for_each(|mut job| {
            portability::restore(&mut job);
            preview::print_commands(&job, &chunks, print)
        })
    }

    /// Reads manifests, and reports what is left out. Blocks while it reads.
    ///
    /// # Errors
    ///
    /// Fails if they are unreadable or invalid, or contain no Job.
    pub fn read_manifests(
        files: &[String],
        options: &ReadOptions,
        reporter: &dyn Reporter,
    ) -> Result<Self, Failure> {
        let report =
            |notes: Vec<String>| notes.iter().for_each(|note| reporter.report(&neutralize(note)));
        let mut documents = read(files, options.recursive, reporter)?;
        // A rerun reads no subdirectories.
        let sources = if options.recursive { &[] } else { files };
        let companion_files = CompanionFiles::new(sources, documents.iter().map(|d| &d.object));
        report(variables::fill(&mut documents, &options.variables)?);
        let Selection { mut documents, cron_jobs, alternatives, notes, skipped_hooks } =
            selection::select(
                documents,
                &options.filter.fill(&options.variables),
                options.is_lasting,
            )?;
        report(notes);
        if options.no_devices {
            report(devices::drop_all(&mut documents));
        }
        report(variables::warn_about_literals(&documents));
        let has = |kind| documents.iter().any(|document| is_built_in(&document.object, kind));
        if !(has("Job") || (options.is_lasting && has("CronJob"))) {
            // The Job may be misspelled.
            for document in documents.iter().filter(|document| !is_custom(&document.object)) {
                let version = document.object["apiVersion"].as_str().unwrap_or_default();
                if let Some(reason) = explain_unsupported(version, document.kind()) {
                    let note = document.format_message("kind", &reason);
                    reporter.report(&neutralize(&note));
                }
            }
            let kinds: BTreeSet<&str> = documents.iter().map(Document::kind).collect();
            let found = Vec::from_iter(kinds).join(", ");
            let work = documents.iter().find(|d| is_custom(&d.object) && may_be_work(&d.object));
            let advice = match work.filter(|_| alternatives.is_empty()) {
                Some(work) => format!(
                    "{} needs its operator, so use `piecework apply` and `piecework wait`, on a \
                     server or under `piecework with`",
                    neutralize(&work.title())
                ),
                None => options.suggest_job(&alternatives),
            };
            return Err(Failure::usage(format!(
                "{}: the manifest contains no Job to run (found {}); {advice}",
                files.join(", "),
                if found.is_empty() { "only skipped objects" } else { &found }
            )));
        }
        // Reports invalid ordering annotations before a server is started.
        stages::plan(&documents)?;
        let mut hook_report = Report::default();
        let chart = [documents.clone(), skipped_hooks].concat();
        hook_report.add(&chart, &stages::hook_needs::find_unmet(&chart)?, &[]);
        Ok(Self { documents, cron_jobs, hook_report, companion_files, ..Self::default() })
    }

    /// Returns the Job if it has a name and is the only object apart from its inputs.
    pub fn find_only_job(&self) -> Option<&Document> {
        let mut others = self.documents.iter().filter(|other| !inputs::is_chunk(&other.object));
        let job = others.next().filter(|job| job.object["metadata"]["name"].is_string())?;
        others.next().is_none().then_some(job)
    }

    /// Returns whether a Job or a service uses the host image.
    pub fn uses_host_image(&self) -> bool {
        self.objects().any(fields::uses_host_image)
    }

    /// Returns whether this is one Job that was made from options.
    pub fn is_command(&self) -> bool {
        self.decode_only_job().as_ref().is_some_and(|job| is_command(&job.metadata))
    }

    /// Returns whether each Pod has only the container of a command.
    pub fn has_only_commands(&self) -> bool {
        self.jobs().all(|job| {
            let init_containers = &piecework_jobs::object::access::pod_spec(&job).init_containers;
            fields::is_plain_command(&job) && init_containers.as_ref().is_none_or(Vec::is_empty)
        })
    }

    /// Returns whether a Job was built with `--host`.
    pub fn uses_host(&self) -> bool {
        self.jobs().any(|job| fields::uses_host(&job))
    }

    /// Returns whether a Job was built with `--on-failure`.
    pub fn has_notice(&self) -> bool {
        self.jobs().any(|job| Notice::from_job(&job).is_some())
    }

    /// Returns whether a CronJob will be created.
    pub fn has_schedule(&self) -> bool {
        self.schedule.is_some() || self.objects().any(|object| is_built_in(object, "CronJob"))
    }

    /// Returns whether a Job was built with `--gang`.
    pub fn uses_gang(&self) -> bool {
        self.jobs().any(|job| gang::uses_gang(&job))
    }

    /// Returns whether a Job reads the standard input of this process.
    pub fn reads_stdin(&self) -> bool {
        self.jobs().any(|job| fields::reads_stdin(&job))
    }

    /// Returns whether the Job can read standard input directly. That takes a single attempt,
    /// because what it has read cannot be given to the next.
    pub fn can_share_stdin(&self, caller: &Caller) -> bool {
        self.decode_only_job().as_ref().is_some_and(|job| {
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

    /// Connects commands to the caller's programs and standard input.
    ///
    /// Without `-i`, piped input reaches only an item that reads it directly, which takes a server in
    /// this process (`is_local`) and a single attempt. Forwarding would also take what the item does
    /// not read, such as the remaining lines of a `while read` loop.
    ///
    /// # Errors
    ///
    /// Fails if a host program does not exist, or if a Job needs input and there is none.
    pub fn connect_caller(
        &mut self,
        caller: &Caller,
        is_local: bool,
        reporter: &dyn Reporter,
    ) -> Result<(), RunError> {
        let warn = |text: &str| reporter.report(&neutralize(text));
        // A list that has one item today may have more tomorrow.
        let is_direct = is_local && (!self.resumes || self.sources.is_empty());
        for Document { object, .. } in &mut self.documents {
            let Some(job) = &mut read_job(object) else { continue };
            if host::runs_as(job, caller)
                && let Some(warning) = host::resolve_program(job, caller)?
            {
                warn(&warning);
            }
            if !self.is_generated && host::runs_as(job, caller) {
                reporter
                    .inform("this Job runs on the host as you, with the variables of this shell");
            }
            if let Some(notice) = notice::find_own(job, caller).filter(|_| !self.is_generated) {
                warn(&format!("if this Job fails, this runs as you: {}", notice.command));
            }
            let is_new = self.is_generated && self.base.is_none() && is_command(&job.metadata);
            match (caller.stdin, fields::reads_stdin(job)) {
                (StdinKind::Null, true) if !is_new => {
                    return Err(RunError::rejected(
                        "this command had piped input, which history does not keep; pipe it in \
                         again, or put `: |` before this command if it reads none",
                    ));
                }
                (StdinKind::Terminal, true) if !is_new && !fields::has_terminal(job) => {
                    warn("this command reads standard input; type it and press Ctrl-D")
                }
                (StdinKind::Data, false)
                    if is_new
                        && is_direct
                        && fields::is_single_command(job)
                        && !fields::has_retries(job) =>
                {
                    fields::open_stdin(job, false)
                }
                (StdinKind::Data, false) if is_new => fields::make_stdin_unreadable(job),
                (StdinKind::Data, false) if self.base.is_some() && is_command(&job.metadata) => {
                    fields::make_stdin_unreadable(job)
                }
                _ => {}
            }
            write_job(object, job)?;
        }
        Ok(())
    }

    /// Returns the objects for use elsewhere. Those without a namespace get `namespace`.
    pub fn export(
        self,
        namespace: Option<&str>,
        reporter: &dyn Reporter,
    ) -> Result<Vec<Value>, Failure> {
        let service = self.decode_only_job().as_ref().and_then(gang::build_service);
        let mut objects = Vec::from_iter(service);
        objects.extend(self.documents.into_iter().map(|document| document.object));
        for object in &mut objects {
            if let Some(job) = &mut read_job(object)
                && (is_command(&job.metadata)
                    || find_annotation(job, RERUN_OF_ANNOTATION).is_some())
            {
                prepare_export(job, &self.sources, reporter);
                match &self.schedule {
                    Some(schedule) => *object = fields::encode(&schedule.wrap(job)?)?,
                    None => write_job(object, job)?,
                }
            }
            if let Some(namespace) = namespace
                && object["metadata"]["namespace"].is_null()
            {
                object["metadata"]["namespace"] = namespace.into();
            }
        }
        Ok(objects)
    }
}

/// Makes a generated Job safe to use elsewhere, and reports what it depends on.
fn prepare_export(job: &mut Job, sources: &[Source], reporter: &dyn Reporter) {
    portability::export(job, sources, reporter);
    notice::set_secret(job, None);
    passed_variables::export(job, reporter);
    if fields::uses_host(job) {
        host::set_secret(job, None);
        reporter.warn(
            "the manifest omits your variables; only `piecework run` and `piecework \
             submit` add them",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_the_host_image_in_a_service() {
        for (image, expected) in [("piecework.dev/host", true), ("busybox", false)] {
            let spec = json!({"template": {"spec": {"containers": [{"image": image}]}}});
            let service = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec});
            assert_eq!(Workload::from_objects(vec![service], false).uses_host_image(), expected);
        }
    }
}
