//! Property tests of CronJob reconciliation against a model API server, with stale caches and
//! crashes between any two stages.
//!
//! Each scheduled time gets at most one Job, missed runs collapse into one, and a second
//! reconciliation changes nothing.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::{JobCondition, JobStatus};
use proptest::prelude::*;
use serde_json::json;

use super::{
    child::with_started_job,
    scenario_tests::{at, cron_job, settings},
    *,
};

struct Model {
    now: Timestamp,
    cron_job: CronJob,
    /// The CronJob as seen in the informer cache.
    cached: CronJob,
    jobs: BTreeMap<String, Arc<Job>>,
    /// Names of all Jobs ever created.
    created: Vec<String>,
    serial: u64,
}

impl Model {
    fn new(schedule: &str, policy: &str, history: i32) -> Model {
        let spec = json!({
            "concurrencyPolicy": policy,
            "successfulJobsHistoryLimit": history,
            "failedJobsHistoryLimit": history,
        });
        let cron_job = cron_job(schedule, spec, json!({}));
        Model {
            now: at("12:00:00"),
            cached: cron_job.clone(),
            cron_job,
            jobs: BTreeMap::new(),
            created: Vec::new(),
            serial: 10,
        }
    }

    fn plan(&self) -> Plan {
        let jobs: Vec<Arc<Job>> = self.jobs.values().cloned().collect();
        // The controller never reconciles a version older than its own last write, and relists
        // after a restart.
        let cron_job =
            if has_unlisted_job(&self.cached, &jobs) { &self.cron_job } else { &self.cached };
        let uids: BTreeSet<&str> =
            self.jobs.values().map(|job| ownership::uid(&job.metadata)).collect();
        let gone = find_uncached_active_jobs(cron_job, &jobs)
            .into_iter()
            .filter_map(|entry| entry.uid)
            .filter(|uid| !uids.contains(uid.as_str()))
            .collect();
        reconcile(cron_job, &jobs, &gone, &settings(), self.now)
    }

    fn write_status(&mut self, status: CronJobStatus) {
        let last = |status: Option<&CronJobStatus>| {
            status.and_then(|status| status.last_schedule_time.clone()).map(|time| time.0)
        };
        assert!(
            last(Some(&status)) >= last(self.cron_job.status.as_ref()),
            "lastScheduleTime moved backwards"
        );
        self.cron_job.status = Some(status);
        self.cached = self.cron_job.clone();
    }

    /// Reconciles and applies at most `steps` API requests of the plan.
    fn sync(&mut self, mut steps: usize) -> Plan {
        let plan = self.plan();
        let mut step = || {
            let has_steps = steps > 0;
            steps = steps.saturating_sub(1);
            has_steps
        };
        for stage in plan.stages.clone() {
            match stage {
                Stage::WriteStatus { status, .. } if step() => self.write_status(status),
                Stage::DeleteJobs(jobs) | Stage::DeleteHistory(jobs) => {
                    for job in jobs {
                        if step() {
                            self.jobs.remove(&job.name);
                        }
                    }
                }
                Stage::Start(start) if step() => {
                    let job = self.create(&start.job);
                    if step() {
                        self.write_status(with_started_job(&start.status, &job, start.planned));
                    }
                }
                _ => return plan,
            }
        }
        plan
    }

    fn create(&mut self, job: &Job) -> Arc<Job> {
        let name = job.metadata.name.clone().unwrap();
        if let Some(existing) = self.jobs.get(&name) {
            return existing.clone();
        }
        assert!(!self.created.contains(&name), "{name} was created twice");
        self.created.push(name.clone());
        self.serial += 1;
        let mut job = job.clone();
        job.metadata.uid = Some(format!("uid-{}", self.serial));
        job.metadata.resource_version = Some(self.serial.to_string());
        job.status = Some(JobStatus { start_time: Some(Time(self.now)), ..JobStatus::default() });
        let job = Arc::new(job);
        self.jobs.insert(name, job.clone());
        job
    }

    fn running(&self) -> Vec<String> {
        self.jobs
            .iter()
            .filter(|(_, job)| history::has_succeeded(job).is_none())
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn finish_job(&mut self, index: usize, success: bool) {
        let running = self.running();
        let Some(name) = running.get(index % running.len().max(1)) else { return };
        let mut job = Job::clone(&self.jobs[name]);
        let status = job.status.as_mut().unwrap();
        let type_ = if success { "Complete" } else { "Failed" };
        status.conditions = Some(vec![JobCondition {
            type_: type_.into(),
            status: "True".into(),
            ..JobCondition::default()
        }]);
        status.completion_time = success.then_some(Time(self.now));
        self.jobs.insert(name.clone(), Arc::new(job));
    }
}

#[derive(Debug, Clone)]
enum Action {
    AdvanceClock(i64),
    Sync,
    Crash(usize),
    Finish(usize, bool),
    /// A user deletes a running Job.
    Delete(usize),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        3 => (1..900_i64).prop_map(Action::AdvanceClock),
        1 => (900..90_000_i64).prop_map(Action::AdvanceClock),
        4 => Just(Action::Sync),
        3 => (0..4_usize).prop_map(Action::Crash),
        3 => (any::<usize>(), any::<bool>()).prop_map(
            |(index, success)| Action::Finish(index, success)
        ),
        1 => any::<usize>().prop_map(Action::Delete),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn each_scheduled_time_runs_at_most_once(
        schedule in prop::sample::select(
            vec!["* * * * *", "*/5 * * * *", "3,4 * * * *", "@every 20s", "@every 7m", "0 0 * * *"]
        ),
        policy in prop::sample::select(vec!["Allow", "Forbid", "Replace"]),
        limit in 0..3_i32,
        actions in prop::collection::vec(action(), 1..60),
    ) {
        let mut model = Model::new(schedule, policy, limit);
        for action in actions {
            match action {
                Action::AdvanceClock(seconds) => model.now += SignedDuration::from_secs(seconds),
                Action::Finish(index, success) => model.finish_job(index, success),
                Action::Delete(index) => {
                    let running = model.running();
                    // Only delete Jobs listed in the status. An unlisted Job would leave no record
                    // that it ran.
                    let is_listed = |name: &String| {
                        collect_active_uids(model.cron_job.status.as_ref())
                            .contains(ownership::uid(&model.jobs[name].metadata))
                    };
                    let chosen = running
                        .get(index % running.len().max(1))
                        .filter(|name| is_listed(name))
                        .cloned();
                    if let Some(name) = chosen {
                        model.jobs.remove(&name);
                    }
                }
                Action::Crash(steps) => {
                    model.sync(steps);
                }
                Action::Sync => {
                    let before = model.created.len();
                    model.sync(usize::MAX);
                    prop_assert!(
                        model.created.len() <= before + 1,
                        "missed runs must collapse into one"
                    );
                    let second_plan = model.plan();
                    prop_assert_eq!(
                        &second_plan.stages,
                        &vec![],
                        "reconciliation is not idempotent"
                    );
                    prop_assert!(second_plan.requeue_at.is_some_and(|at| at > model.now));
                    if policy != "Allow" {
                        prop_assert!(model.running().len() <= 1, "{:?}", model.running());
                    }
                    let finished = |success| {
                        model
                            .jobs
                            .values()
                            .filter(|job| history::has_succeeded(job) == Some(success))
                            .count()
                    };
                    prop_assert!(
                        finished(true) <= limit as usize && finished(false) <= limit as usize
                    );
                    let active = model
                        .cron_job
                        .status
                        .iter()
                        .flat_map(|status| status.active.iter().flatten());
                    let mut active: Vec<String> =
                        active.filter_map(|entry| entry.name.clone()).collect();
                    active.sort();
                    prop_assert_eq!(active, model.running());
                }
            }
        }
    }
}
