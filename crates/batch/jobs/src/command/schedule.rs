//! `--schedule`: a CronJob whose template is the Job of a command.

use jiff::{Timestamp, Zoned, tz::TimeZone};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, Job, JobTemplateSpec};
use kube::{ResourceExt, core::ObjectMeta};
use piecework_api::{
    cron::{
        annotations::{DAYLIGHT_SAVING, DaylightSaving},
        crontab, find_zone,
    },
    validation::MAX_CRON_JOB_NAME_BYTES,
};
use piecework_batch_api::sweep::COMMAND_LINE_ANNOTATION;
use piecework_client::untyped::Failure;
use piecework_reconcile::cron::{Settings, resolve_run_times, schedule::RunTimes};

use super::validate::validate_as;
use crate::object::{
    access::find_annotation,
    fields::{MANAGED_BY_LABEL, MANAGER},
};

/// When a command runs.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// In the syntax of Kubernetes.
    pub(crate) times: String,
    /// An IANA name.
    zone: String,
}

impl Schedule {
    /// Parses the time fields of a crontab entry, in the time zone of this process.
    ///
    /// # Errors
    ///
    /// Fails if they are invalid or match no date, or if the time zone has no name.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let refuse = |reason| Failure::usage(format!("cannot use --schedule {text:?}: {reason}"));
        let (times, pattern) = crontab::translate(text).map_err(|why| refuse(why.to_string()))?;
        let anchor = Timestamp::UNIX_EPOCH;
        let daylight_saving = DaylightSaving::default();
        let runs = RunTimes { pattern, zone: TimeZone::UTC, anchor, daylight_saving };
        runs.next(anchor).ok_or_else(|| refuse("no date matches; check day and month".into()))?;
        let zone = find_local_zone().ok_or_else(|| {
            refuse("your time zone has no known name; set one, such as TZ=Europe/Berlin".into())
        })?;
        Ok(Self { times, zone })
    }

    /// Returns the CronJob that runs `job` at these times, under its name.
    ///
    /// # Errors
    ///
    /// Fails if the CronJob would be invalid, or if the name leaves no room for a run's number.
    pub fn wrap(&self, job: &Job) -> Result<CronJob, Failure> {
        if job.name_any().len() > MAX_CRON_JOB_NAME_BYTES {
            return Err(Failure::usage(format!(
                "with --schedule, --name can have at most {MAX_CRON_JOB_NAME_BYTES} characters, \
                 because each run adds a number; shorten it"
            )));
        }
        // Validation uses the rules of a piecework server, so it gets the Job as it was before any
        // translation for Kubernetes.
        let mut plain = job.clone();
        super::portability::restore(&mut plain);
        validate_as("CronJob", &self.build(&plain))?;
        Ok(self.build(job))
    }

    fn build(&self, job: &Job) -> CronJob {
        let ObjectMeta { name, namespace, labels, annotations, .. } = job.metadata.clone();
        CronJob {
            metadata: ObjectMeta {
                name,
                namespace,
                labels: Some([(MANAGED_BY_LABEL.into(), MANAGER.into())].into()),
                // As in cron, a clock change neither skips nor repeats a run.
                annotations: Some([(DAYLIGHT_SAVING.into(), "once-a-day".into())].into()),
                ..ObjectMeta::default()
            },
            spec: CronJobSpec {
                schedule: self.times.clone(),
                time_zone: Some(self.zone.clone()),
                concurrency_policy: Some("Forbid".into()),
                job_template: JobTemplateSpec {
                    metadata: Some(ObjectMeta { labels, annotations, ..ObjectMeta::default() }),
                    spec: job.spec.clone(),
                },
                ..CronJobSpec::default()
            },
            status: None,
        }
    }
}

/// Returns a Job like those that `cron_job` starts, without a name.
pub fn read_template(cron_job: &CronJob) -> Job {
    let JobTemplateSpec { metadata, spec } = cron_job.spec.job_template.clone();
    Job { metadata: metadata.unwrap_or_default(), spec, status: None }
}

/// Returns the command as it was typed, unless `cron_job` comes from a manifest.
pub fn find_command_line(cron_job: &CronJob) -> Option<String> {
    find_annotation(&read_template(cron_job), COMMAND_LINE_ANNOTATION).map(str::to_owned)
}

/// Returns the times after `now` at which a scheduled command is due, in its time zone.
pub fn list_next_runs(cron_job: &CronJob, now: Timestamp, count: usize) -> Vec<Zoned> {
    let settings = Settings { local_zone: TimeZone::UTC };
    let Ok(times) = resolve_run_times(cron_job, &settings) else { return Vec::new() };
    times.list_upcoming(now).take(count).map(|run| run.to_zoned(times.zone.clone())).collect()
}

pub(super) fn find_local_zone() -> Option<String> {
    // This is the C library's default.
    if std::env::var_os("TZ").is_none() && !std::path::Path::new("/etc/localtime").exists() {
        return Some("UTC".into());
    }
    let name = TimeZone::try_system().ok()?.iana_name()?.to_owned();
    find_zone(&name).is_ok().then_some(name)
}
