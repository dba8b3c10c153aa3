//! A simulated user who creates and suspends Jobs, updates a ConfigMap, detaches Pods, and audits
//! and deletes finished Jobs.
//!
//! The server may crash at any time, so writes are recorded in a ledger.

use std::{collections::BTreeSet, fs, path::PathBuf};

use anyhow::{Context, Result, bail};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ConfigMap, Pod},
};
use kube::{
    Api, Client, ResourceExt,
    api::{DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    Options,
    audit::{self, CONTROLLER_UID},
    batches,
    ledger::{COUNTER_KEY, DeletionState, JobRecord, Ledger},
    orphans,
    scheduled_runs::{self, CronJobProgress},
    wait::{STALL_TIMEOUT, wait_for_event},
    workload::{self, JobShape},
};

/// Number of concurrent Jobs.
const MAX_JOBS: usize = 10;
/// The name of the ConfigMap that holds the counter.
const COUNTER: &str = "counter";

/// The client that generates and audits the workload.
pub struct User {
    /// The directory in which containers write evidence files.
    pub evidence: PathBuf,
    pub random: StdRng,
    ledger: Ledger,
    /// UIDs of the Pods whose shim was killed.
    pub lost_pods: BTreeSet<String>,
    /// UIDs of the Pods that may have left their Job.
    pub released_pods: BTreeSet<String>,
    /// Number of Job and CronJob create requests so far.
    create_requests: usize,
    pub stats: WorkloadStats,
}

/// Counts of the work done in a run.
#[derive(Debug, Clone, Default)]
pub struct WorkloadStats {
    /// Jobs whose creation was acknowledged.
    pub jobs: usize,
    /// Audited Pods.
    pub pods: usize,
    /// Audited attempts of items in batches.
    pub items: usize,
    /// Pods detached from their Job.
    pub detached_pods: usize,
    /// Completed CronJob runs.
    pub runs: usize,
    /// Log lines read back.
    pub lines: usize,
    /// Acknowledged writes.
    pub writes: usize,
}

impl std::fmt::Display for WorkloadStats {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let WorkloadStats { jobs, pods, items, detached_pods, runs, lines, writes } = self;
        write!(
            formatter,
            "{writes} acknowledged writes, {jobs} Jobs, {pods} Pods, {lines} log lines, "
        )?;
        write!(formatter, "{items} batch items, {detached_pods} detached Pods, {runs} CronJob runs")
    }
}

impl User {
    /// Creates a user with an empty ledger.
    pub fn new(options: &Options) -> Result<Self> {
        let evidence = options.directory.join("evidence");
        fs::create_dir_all(&evidence)?;
        let random = StdRng::seed_from_u64(options.seed);
        Ok(User {
            evidence,
            random,
            ledger: Ledger::default(),
            lost_pods: BTreeSet::new(),
            released_pods: BTreeSet::new(),
            create_requests: 0,
            stats: WorkloadStats::default(),
        })
    }

    /// Verifies the server's state against the ledger.
    ///
    /// # Errors
    ///
    /// Fails if a request fails or an acknowledged write was lost.
    pub async fn verify(&mut self, client: &Client) -> Result<()> {
        let jobs =
            Api::<Job>::default_namespaced(client.clone()).list(&ListParams::default()).await?;
        let counter = Api::<ConfigMap>::default_namespaced(client.clone()).get_opt(COUNTER).await?;
        self.ledger.verify(&jobs.items, counter.as_ref())
    }

    /// Runs the workload until `deadline`, or until the future is dropped, possibly mid-request.
    ///
    /// # Errors
    ///
    /// Fails if a request fails or an invariant is violated.
    pub async fn work(&mut self, client: &Client, deadline: Option<Instant>) -> Result<()> {
        let is_past_deadline = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
        while !is_past_deadline() {
            while self.ledger.jobs.len() < MAX_JOBS && !is_past_deadline() {
                self.create_job(client).await?;
                self.increment_counter(client).await?;
            }
            self.advance_cron_job(client).await?;
            let Some(revision) = self.process_jobs(client, false).await? else { continue };
            let next_event = wait_for_job_event(client, &revision);
            match deadline {
                // Cancelling a watch is safe.
                Some(deadline) => {
                    tokio::time::timeout_at(deadline, next_event).await.unwrap_or(Ok(()))?
                }
                None => next_event.await?,
            }
        }
        Ok(())
    }

    async fn create_job(&mut self, client: &Client) -> Result<()> {
        let name = format!("job-{}", self.create_requests);
        self.create_requests += 1;
        let shape = workload::choose_shape(&mut self.random);
        let job = workload::generate_job(&name, shape, &self.evidence, &mut self.random)?;
        self.ledger
            .jobs
            .insert(name.clone(), JobRecord { shape, uid: None, deletion: DeletionState::None });
        let created = Api::<Job>::default_namespaced(client.clone())
            .create(&PostParams::default(), &job)
            .await?;
        if let Some(entry) = self.ledger.jobs.get_mut(&name) {
            entry.uid = created.metadata.uid;
        }
        self.stats.writes += 1;
        self.stats.jobs += 1;
        Ok(())
    }

    async fn advance_cron_job(&mut self, client: &Client) -> Result<()> {
        match scheduled_runs::step(client, &self.evidence).await? {
            CronJobProgress::Absent => {
                self.create_requests += 1;
                scheduled_runs::create(
                    client,
                    self.create_requests,
                    self.stats.runs.is_multiple_of(2),
                    &self.evidence,
                )
                .await?;
            }
            CronJobProgress::Waiting(_) => {}
            CronJobProgress::Completed => self.stats.runs += 1,
        }
        Ok(())
    }

    async fn increment_counter(&mut self, client: &Client) -> Result<()> {
        self.ledger.sent += 1;
        let number = self.ledger.sent;
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "data": {COUNTER_KEY: number.to_string()},
        });
        let maps = Api::<ConfigMap>::default_namespaced(client.clone());
        maps.patch(COUNTER, &PatchParams::apply("crash").force(), &Patch::Apply(map)).await?;
        self.ledger.acknowledged = number;
        self.stats.writes += 1;
        Ok(())
    }

    /// Audits and deletes finished Jobs, and also endless ones if `draining`. If there was nothing
    /// to do, returns the revision to watch from.
    async fn process_jobs(&mut self, client: &Client, draining: bool) -> Result<Option<String>> {
        let api = Api::<Job>::default_namespaced(client.clone());
        let list = api.list(&ListParams::default()).await?;
        let existing: BTreeSet<String> =
            list.items.iter().filter_map(|job| job.metadata.name.clone()).collect();
        // Forget Jobs that are gone after an acknowledged deletion.
        self.ledger.jobs.retain(|name, entry| {
            entry.deletion != DeletionState::Acknowledged || existing.contains(name)
        });
        let runs_forever = |job: &Job| {
            let entry = job.metadata.name.as_ref().and_then(|name| self.ledger.jobs.get(name));
            entry.is_some_and(|entry| entry.shape == JobShape::Endless)
                && has_ready_pods(job)
                && !is_suspended(job)
        };
        // If only endless Jobs remain, no event would arrive, so act on all of them.
        let delete_all = draining || list.items.iter().all(runs_forever);
        let mut busy = false;
        for job in list.items.iter().filter(|job| job.metadata.deletion_timestamp.is_none()) {
            let name = job.metadata.name.clone().unwrap_or_default();
            let Some(entry) = self.ledger.jobs.get(&name).cloned() else {
                bail!("unknown Job {name}")
            };
            if audit::is_finished(job) {
                self.audit(client, job, entry.shape).await.with_context(|| {
                    format!("{:?} Job {name}: {}", entry.shape, json!(job.status))
                })?;
            } else if is_suspended(job) {
                if !audit::is_fully_suspended(job) {
                    continue;
                }
            } else if entry.shape != JobShape::Endless
                || !(delete_all || has_ready_pods(job) && self.random.random_bool(0.5))
            {
                continue;
            } else if self.disturb(client, job).await? {
                busy = true;
                continue;
            }
            self.delete_job(&api, &name).await?;
            busy = true;
        }
        Ok((!busy && !self.ledger.jobs.is_empty())
            .then(|| list.metadata.resource_version.unwrap_or_default()))
    }

    /// Makes the controller adopt, release or delete Pods of an endless Job. Returns `false` if the
    /// Job should be deleted instead.
    async fn disturb(&mut self, client: &Client, job: &Job) -> Result<bool> {
        let pods = Api::<Pod>::default_namespaced(client.clone());
        let uid = job.uid().unwrap_or_default();
        orphans::settle(&pods, &uid).await.with_context(|| format!("Job {}", job.name_any()))?;
        match self.random.random_range(0..4) {
            0 => return Ok(false),
            1 => {
                let suspension = Patch::Merge(json!({"spec": {"suspend": true}}));
                Api::<Job>::default_namespaced(client.clone())
                    .patch(&job.name_any(), &PatchParams::default(), &suspension)
                    .await?;
                self.stats.writes += 1;
            }
            _ => {
                self.stats.detached_pods += usize::from(
                    orphans::detach_pod(&pods, &uid, &mut self.random, &mut self.released_pods)
                        .await?,
                )
            }
        }
        Ok(true)
    }

    async fn delete_job(&mut self, api: &Api<Job>, name: &str) -> Result<()> {
        let params = if self.random.random_bool(0.5) {
            DeleteParams::background()
        } else {
            DeleteParams::foreground()
        };
        self.record_deletion(name, DeletionState::Requested);
        api.delete(name, &params).await?;
        self.record_deletion(name, DeletionState::Acknowledged);
        self.stats.writes += 1;
        Ok(())
    }

    fn record_deletion(&mut self, name: &str, deletion: DeletionState) {
        if let Some(entry) = self.ledger.jobs.get_mut(name) {
            entry.deletion = deletion;
        }
    }

    async fn audit(&mut self, client: &Client, job: &Job, shape: JobShape) -> Result<()> {
        let uid = job.metadata.uid.clone().unwrap_or_default();
        let api = Api::<Pod>::default_namespaced(client.clone());
        let pods = api
            .list(&ListParams::default().labels(&format!("{CONTROLLER_UID}={uid}")))
            .await?
            .items;
        let directory = audit::job_evidence_directory(&self.evidence, shape, &uid);
        let lost = pods.iter().filter(|pod| {
            pod.metadata.uid.as_ref().is_some_and(|uid| self.lost_pods.contains(uid))
        });
        let lost = lost.count().try_into()?;
        if matches!(shape, JobShape::Batched | JobShape::Command) {
            let evidence = batches::read_evidence(&directory)?;
            self.stats.pods += pods.len();
            self.stats.items += evidence.len();
            return batches::check_counts(job, &pods, &evidence, lost);
        }
        let evidence = audit::read_evidence(&directory)?;
        audit::check_pod_counts(job, &pods, &evidence)?;
        audit::check_outcome(job, shape, lost)?;
        for pod in &pods {
            let name = pod.metadata.name.clone().unwrap_or_default();
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            let log = tokio::time::timeout(STALL_TIMEOUT, api.logs(&name, &LogParams::default()))
                .await
                .context("timed out reading the log")?;
            let log = match log {
                // The shim was killed before it opened the log.
                Err(kube::Error::Api(status))
                    if self.lost_pods.contains(&uid)
                        && status.message.ends_with("is not on this node") =>
                {
                    String::new()
                }
                log => log.with_context(|| format!("logs of Pod {name}: {}", json!(pod.status)))?,
            };
            let evidence = evidence.get(&uid).cloned().unwrap_or_default();
            audit::check_container(pod, shape, &evidence, self.lost_pods.contains(&uid), &log)
                .with_context(|| format!("Pod {name} {uid}: {}", json!(pod.status)))?;
            self.stats.pods += 1;
            self.stats.lines += log.lines().count();
        }
        Ok(())
    }

    /// Audits and deletes Jobs until none is left.
    ///
    /// # Errors
    ///
    /// Fails on a timeout, a failed request or a violated invariant.
    pub async fn finish(&mut self, client: &Client) -> Result<()> {
        self.verify(client).await?;
        while !self.ledger.jobs.is_empty() {
            if let Some(revision) = self.process_jobs(client, true).await? {
                wait_for_job_event(client, &revision).await?;
            }
        }
        scheduled_runs::finish(client, &self.evidence).await
    }
}

async fn wait_for_job_event(client: &Client, revision: &str) -> Result<()> {
    wait_for_event(
        &Api::<Job>::default_namespaced(client.clone()),
        &ListParams::default(),
        revision,
    )
    .await
}

fn is_suspended(job: &Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true))
}

fn has_ready_pods(job: &Job) -> bool {
    job.status.as_ref().and_then(|status| status.ready).unwrap_or(0) > 0
}

/// Deletes all workload objects and waits until every Pod is gone.
///
/// # Errors
///
/// Fails on a timeout or a failed request.
pub async fn delete_all(client: Client) -> Result<()> {
    let params = DeleteParams::background();
    let all = ListParams::default();
    Api::<Job>::default_namespaced(client.clone()).delete_collection(&params, &all).await?;
    // These remain only after an invariant violation.
    scheduled_runs::api(&client).delete_collection(&params, &all).await?;
    Api::<Pod>::default_namespaced(client.clone())
        .delete_collection(&params, &all.clone().labels(orphans::DETACHED_LABEL))
        .await?;
    let pods = Api::<Pod>::all(client);
    loop {
        let list = pods.list(&all).await?;
        if list.items.is_empty() {
            return Ok(());
        }
        wait_for_event(&pods, &all, &list.metadata.resource_version.unwrap_or_default())
            .await
            .with_context(|| format!("Pods were not deleted: {}", json!(list.items)))?;
    }
}
