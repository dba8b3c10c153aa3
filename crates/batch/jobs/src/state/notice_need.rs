//! Finds out whether an `--on-failure` command, called a notice, needs the disk space that a server
//! has reserved.

use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use kube::api::ListParams;
use piecework_batch_api::extensions::{NOTICE_FINALIZER, ON_FAILURE_ANNOTATION};
use piecework_client::{
    Api,
    clock::{Clock, SystemClock},
};
use piecework_reconcile::{
    batch::notice,
    cron,
    job::conditions::{FAILURE_TARGET, find_true},
    ownership::has_finalizer,
};

/// What needs disk space for a notice to be delivered, from the least to the most urgent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    Nothing,
    /// A Job has to be created or started.
    Start,
    /// The outcome and output of a program have to be stored.
    Outcome,
    /// A Job is certain to fail, and its notice has to run.
    Notice,
}

/// Returns the most urgent need of any Job or schedule. What cannot be read needs nothing.
pub async fn find_need(client: &kube::Client) -> Need {
    let all = ListParams::default();
    let jobs = Api::<Job>::all(client.clone()).list(&all).await;
    let schedules = Api::<CronJob>::all(client.clone()).list(&all).await;
    let starts = schedules.iter().flatten().filter(|one| is_overdue(one)).map(|_| Need::Start);
    jobs.iter().flatten().map(classify).chain(starts).max().unwrap_or(Need::Nothing)
}

fn classify(job: &Job) -> Need {
    let status = job.status.clone().unwrap_or_default();
    if !has_finalizer(&job.metadata, NOTICE_FINALIZER) && !notice::needs_finalizer(job) {
        Need::Nothing
    } else if notice::is_due(job) || find_true(&status, FAILURE_TARGET).is_some() {
        Need::Notice
    } else if status.ready > Some(0) {
        Need::Outcome
    } else {
        Need::Start
    }
}

/// Returns whether a schedule with a notice should have created its next Job by now.
fn is_overdue(schedule: &CronJob) -> bool {
    let template = schedule.spec.job_template.metadata.iter();
    let mut annotations = template.flat_map(|metadata| &metadata.annotations);
    let times =
        cron::resolve_run_times(schedule, &cron::Settings { local_zone: TimeZone::system() });
    let next = times.ok().and_then(|times| times.next(times.anchor));
    annotations.any(|all| all.contains_key(ON_FAILURE_ANNOTATION))
        && schedule.spec.suspend != Some(true)
        && next.is_some_and(|next| next <= SystemClock.now())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn classify_with(finalizers: &[&str], status: Value) -> Need {
        let job = json!({"metadata": {"finalizers": finalizers}, "status": status});
        classify(&piecework_codec::from_value(job).unwrap())
    }

    #[test]
    fn need_grows_until_the_job_is_certain_to_fail() {
        let own = [NOTICE_FINALIZER];
        assert_eq!(classify_with(&own, json!({"ready": 0})), Need::Start);
        assert_eq!(classify_with(&own, json!({"ready": 1})), Need::Outcome);
        for kind in [FAILURE_TARGET, "Failed"] {
            let status = json!({"conditions": [{"type": kind, "status": "True"}]});
            assert_eq!(classify_with(&own, status.clone()), Need::Notice);
            assert_eq!(classify_with(&[], status), Need::Nothing);
        }
    }
}
