//! A Job that has yet to be created, with everything that its submission needs.

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::{attempts::is_command, items::ItemIndexes, sweep::Continuation};
use piecework_client::untyped::{ApiClient, Failure, Reporter};
use piecework_explain::text::neutralize;
use serde_json::Value;

use super::{request::SubmitRequest, upload::Upload};
use crate::{
    command::{
        build::{build, draw_name_suffix},
        caller::{Caller, StdinKind},
        files::mirror_output_directories,
        gang, host, notice, passed_variables, portability,
        rerun::narrow,
        schedule::Schedule,
        sources::Grid,
        spec::CommandSpec,
    },
    object::{
        fields,
        manifest::{read_job, write_job},
    },
    resume::{self, ResumePlan, Resumption},
    sweep::SweepBase,
};

/// Where the fields of a new Job come from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum JobOrigin {
    /// The caller's options, which for a rerun include the recorded ones.
    Options,
    /// An earlier Job that has no usable options.
    Copy,
    /// A manifest, whose author must get neither the caller's keys nor their variables by name.
    #[default]
    Manifest,
}

/// A Job that has yet to be created. It stays typed until [`Self::encode`].
#[derive(Debug, Clone, Default)]
pub struct JobPlan {
    pub job: Job,
    /// The ConfigMaps with its input lines.
    pub inputs: Vec<ConfigMap>,
    pub origin: JobOrigin,
    /// The JSON that the Job was read from, if any. It keeps the fields that the type lacks.
    pub(super) manifest: Value,
    /// The options of this command line. For a rerun, these are only the changes.
    pub given: CommandSpec,
    /// The files to store for it.
    pub upload: Option<Upload>,
    /// Set if it was planned from the state of a sweep.
    pub(crate) base: Option<SweepBase>,
    /// Set if it becomes the template of a CronJob.
    pub schedule: Option<Schedule>,
}

impl JobPlan {
    /// Builds the Job for a command, whose sources have given `grid`. Returns `None` if that is
    /// empty. Blocks while it chooses the files of an upload.
    ///
    /// # Errors
    ///
    /// Fails if the Job is invalid, or if a named Job has no items.
    pub fn from_command(
        spec: CommandSpec,
        mut grid: Option<Grid>,
        caller: &Caller,
    ) -> Result<Option<Self>, Failure> {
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
        let (inputs, mut job) = build(&spec, grid.as_ref(), caller, draw_name_suffix())?;
        if is_empty {
            narrow(&mut job, &ItemIndexes::default())?;
        }
        if let Some(directory) = spec.upload.as_ref().or(caller.directory.as_ref()) {
            mirror_output_directories(&mut job, directory);
        }
        let scan = |path| Upload::scan(path, &mut job, &inputs, Some(caller));
        let upload = spec.upload.as_deref().map(scan).transpose()?;
        let origin = JobOrigin::Options;
        Ok(Some(Self { job, inputs, origin, given: spec, upload, ..Self::default() }))
    }

    /// Returns `None` if `object` is not a Job, or is so malformed that a server will reject it.
    pub fn from_manifest(object: &Value) -> Option<Self> {
        Some(Self { job: read_job(object)?, manifest: object.clone(), ..Self::default() })
    }

    /// Returns the Job as the server will get it.
    pub fn encode(&self) -> Result<Value, Failure> {
        let mut object = self.manifest.clone();
        write_job(&mut object, &self.job)?;
        Ok(object)
    }

    /// Replaces the Job with `object`, which the arguments `set` of `--set` have made of it.
    ///
    /// # Errors
    ///
    /// Fails if that is no longer a Job, or if an argument has a placeholder.
    pub fn replace_manifest(&mut self, object: Value, set: Vec<String>) -> Result<(), Failure> {
        self.job = match read_job(&object) {
            Some(job) => job,
            None => return Err(crate::command::explain_malformed(object)),
        };
        self.manifest = object;
        CommandSpec::record_set(&mut self.job, set)
    }

    /// Applies `--schedule`, whose value is `times`.
    pub fn set_schedule(&mut self, times: &str) -> Result<(), Failure> {
        self.schedule.insert(Schedule::parse(times)?).wrap(&self.job).map(drop)
    }

    /// Returns whether the Job is a rerun or has `--resume`.
    pub fn continues_sweep(&self) -> bool {
        self.given.resume || self.base.is_some()
    }

    /// Returns whether an earlier Job of its sweep exists.
    pub(super) fn has_earlier_run(&self) -> bool {
        self.base.as_ref().is_some_and(|base| base.newest.is_some())
    }

    /// Applies `--resume`, if it is given. Returns the reason if no Job is needed, after passing one
    /// that is already doing the work to `on_running`.
    ///
    /// # Errors
    ///
    /// See [`resume::plan`].
    pub async fn resume(
        &mut self,
        client: &ApiClient,
        request: &SubmitRequest,
        on_running: impl FnOnce(&Job),
    ) -> Result<Option<String>, Failure> {
        if !self.given.resume {
            return Ok(None);
        }
        let command = Resumption {
            job: &mut self.job,
            inputs: &self.inputs,
            sources: &self.given.sources,
            upload: self.upload.as_mut(),
            policy: self.given.stale,
        };
        Ok(match Box::pin(resume::plan(client, request, command)).await? {
            ResumePlan::Create(base) => {
                self.base = Some(*base);
                None
            }
            ResumePlan::Running(running) => {
                on_running(&running);
                let name = Continuation::from_job(&self.job).name;
                Some(format!("job/{name} is already running these items"))
            }
            ResumePlan::Empty => Some("the input has no items, so there is nothing to run".into()),
        })
    }

    /// Connects a command to the caller's programs and standard input.
    ///
    /// Without `-i`, piped input reaches only an item that reads it directly, which takes a server in
    /// this process (`is_local`) and a single attempt. Forwarding would also take what the item does
    /// not read, such as the remaining lines of a `while read` loop.
    ///
    /// # Errors
    ///
    /// Fails if a host program does not exist, or if the Job needs input and there is none.
    pub fn connect_caller(
        &mut self,
        caller: &Caller,
        is_local: bool,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        let warn = |text: &str| reporter.report(&neutralize(text));
        let is_rerun = self.base.is_some();
        let is_new = self.origin == JobOrigin::Options && !is_rerun;
        let job = &mut self.job;
        if host::runs_as(job, caller) {
            host::resolve_program(job, caller)?.inspect(|warning| warn(warning));
            if self.origin != JobOrigin::Options {
                reporter
                    .inform("this Job runs on the host as you, with the variables of this shell");
            }
        }
        if let Some(notice) = notice::find_own(job, caller).filter(|_| !is_new) {
            warn(&format!("if this Job fails, this runs as you: {}", notice.command));
        }
        // A list that has one item today may have more tomorrow.
        let is_direct = is_local
            && (!self.given.resume || self.given.sources.is_empty())
            && fields::is_single_command(job)
            && !fields::has_retries(job);
        match (caller.stdin, fields::reads_stdin(job)) {
            (StdinKind::Null, true) if !is_new => {
                return Err(Failure::usage(
                    "this command had piped input, which history does not keep; pipe it in again, \
                     or put `: |` before this command if it reads none",
                ));
            }
            (StdinKind::Terminal, true) if !is_new && !fields::has_terminal(job) => {
                warn("this command reads standard input; type it and press Ctrl-D")
            }
            (StdinKind::Data, false) if is_new && is_direct => fields::open_stdin(job, false),
            (StdinKind::Data, false) if is_new || (is_rerun && is_command(&job.metadata)) => {
                fields::make_stdin_unreadable(job)
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the objects for use elsewhere, the Job last, and reports what they depend on.
    pub fn export(mut self, reporter: &dyn Reporter) -> Result<Vec<Value>, Failure> {
        let mut objects = Vec::from_iter(gang::build_service(&self.job));
        for chunk in &self.inputs {
            objects.push(fields::encode(chunk)?);
        }
        let job = &mut self.job;
        portability::export(job, &self.given.sources, reporter);
        notice::set_secret(job, None);
        passed_variables::export(job, reporter);
        if fields::uses_host(job) {
            host::set_secret(job, None);
            reporter.warn(
                "the manifest omits your variables; only `piecework run` and `piecework submit` \
                 add them",
            );
        }
        objects.push(match &self.schedule {
            Some(schedule) => fields::encode(&schedule.wrap(&self.job)?)?,
            None => self.encode()?,
        });
        Ok(objects)
    }
}
