//! What a user does: creates Jobs of every shape, writes into a ConfigMap, suspends, takes Pods, audits what has ended and deletes it.
//!
//! In: a client of a server that may die at any moment. Out: what was done, or the first broken law. Never: forgets what was acknowledged.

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
use rand::{Rng, SeedableRng, rngs::StdRng};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    Options,
    audit::{self, CONTROLLER_UID},
    ledger::{Deletion, Entry, Ledger, NUMBER},
    orphans,
    scheduled_runs::{self, Step},
    wait::{STUCK, next},
    workload::{self, Shape},
};

/// Jobs that exist at the same time.
const MAX_JOBS: usize = 10;
/// The ConfigMap whose number goes up.
const COUNTER: &str = "counter";

pub struct User {
    /// What the containers leave behind.
    pub evidence: PathBuf,
    pub random: StdRng,
    ledger: Ledger,
    /// Pods whose containers' shims were killed.
    pub lost: BTreeSet<String>,
    /// How many Jobs and CronJobs it has asked for.
    asked: usize,
    pub done: Work,
}

/// What was done.
#[derive(Debug, Clone, Default)]
pub struct Work {
    pub jobs: usize,
    pub pods: usize,
    /// Pods that were taken from their Job.
    pub strays: usize,
    /// Of CronJobs.
    pub runs: usize,
    /// Lines of logs that were read back.
    pub lines: usize,
    /// Acknowledged writes.
    pub writes: usize,
}

impl std::fmt::Display for Work {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Work { jobs, pods, strays, runs, lines, writes } = self;
        write!(formatter, "{writes} acknowledged writes, {jobs} Jobs, {pods} Pods, {lines} log lines, ")?;
        write!(formatter, "{strays} Pods taken from their Job, {runs} runs of CronJobs")
    }
}

impl User {
    pub fn new(options: &Options) -> Result<Self> {
        let evidence = options.directory.join("evidence");
        fs::create_dir_all(&evidence)?;
        let random = StdRng::seed_from_u64(options.seed);
        Ok(User { evidence, random, ledger: Ledger::default(), lost: BTreeSet::new(), asked: 0, done: Work::default() })
    }

    /// What was acknowledged is there.
    pub async fn compare(&mut self, client: &Client) -> Result<()> {
        let jobs = Api::<Job>::default_namespaced(client.clone()).list(&ListParams::default()).await?;
        let counter = Api::<ConfigMap>::default_namespaced(client.clone()).get_opt(COUNTER).await?;
        self.ledger.compare(&jobs.items, counter.as_ref())
    }

    /// Creates, changes, audits and deletes: `until` then, or until its future is dropped in the middle of a request.
    pub async fn work(&mut self, client: &Client, until: Option<Instant>) -> Result<()> {
        let over = || until.is_some_and(|until| Instant::now() >= until);
        while !over() {
            while self.ledger.jobs.len() < MAX_JOBS && !over() {
                self.create(client).await?;
                self.count(client).await?;
            }
            self.keep_a_run_due(client).await?;
            let Some(revision) = self.look(client, false).await? else { continue };
            let news = next_of_jobs(client, &revision);
            match until {
                // Nothing is lost with a watch that is given up.
                Some(until) => tokio::time::timeout_at(until, news).await.unwrap_or(Ok(()))?,
                None => news.await?,
            }
        }
        Ok(())
    }

    async fn create(&mut self, client: &Client) -> Result<()> {
        let name = format!("job-{}", self.asked);
        self.asked += 1;
        let shape = workload::choose(&mut self.random);
        let job = workload::job(&name, shape, &self.evidence, &mut self.random)?;
        self.ledger.jobs.insert(name.clone(), Entry { shape, uid: None, deletion: Deletion::None });
        let made = Api::<Job>::default_namespaced(client.clone()).create(&PostParams::default(), &job).await?;
        if let Some(entry) = self.ledger.jobs.get_mut(&name) {
            entry.uid = made.metadata.uid;
        }
        self.done.writes += 1;
        self.done.jobs += 1;
        Ok(())
    }

    async fn keep_a_run_due(&mut self, client: &Client) -> Result<()> {
        match scheduled_runs::step(client, &self.evidence).await? {
            Step::Absent => {
                self.asked += 1;
                scheduled_runs::create(client, self.asked, self.done.runs.is_multiple_of(2), &self.evidence).await?;
            }
            Step::Waits(_) => {}
            Step::Ran => self.done.runs += 1,
        }
        Ok(())
    }

    async fn count(&mut self, client: &Client) -> Result<()> {
        self.ledger.sent += 1;
        let number = self.ledger.sent;
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {NUMBER: number.to_string()}});
        let maps = Api::<ConfigMap>::default_namespaced(client.clone());
        maps.patch(COUNTER, &PatchParams::apply("crash").force(), &Patch::Apply(map)).await?;
        self.ledger.acknowledged = number;
        self.done.writes += 1;
        Ok(())
    }

    /// Audits what has ended and deletes it. If there was nothing to do: the revision at which that was so. `last`: endless Jobs go, too.
    async fn look(&mut self, client: &Client, last: bool) -> Result<Option<String>> {
        let api = Api::<Job>::default_namespaced(client.clone());
        let list = api.list(&ListParams::default()).await?;
        let there: BTreeSet<String> = list.items.iter().filter_map(|job| job.metadata.name.clone()).collect();
        // In this process a deletion whose answer was seen is the last thing that is known of a Job.
        self.ledger.jobs.retain(|name, entry| entry.deletion != Deletion::Acknowledged || there.contains(name));
        let runs_for_ever = |job: &Job| {
            let entry = job.metadata.name.as_ref().and_then(|name| self.ledger.jobs.get(name));
            entry.is_some_and(|entry| entry.shape == Shape::Endless) && runs(job) && !is_suspended(job)
        };
        // No news would come if these were left to chance.
        let all_go = last || list.items.iter().all(runs_for_ever);
        let mut busy = false;
        for job in list.items.iter().filter(|job| job.metadata.deletion_timestamp.is_none()) {
            let name = job.metadata.name.clone().unwrap_or_default();
            let Some(entry) = self.ledger.jobs.get(&name).cloned() else { bail!("nobody created Job {name}") };
            if audit::has_ended(job) {
                self.audit(client, job, entry.shape)
                    .await
                    .with_context(|| format!("{:?} Job {name}: {}", entry.shape, json!(job.status)))?;
            } else if is_suspended(job) {
                if !audit::rests(job) {
                    continue;
                }
            } else if entry.shape != Shape::Endless || !(all_go || runs(job) && self.random.random_bool(0.5)) {
                continue;
            } else if self.disturb(client, job).await? {
                busy = true;
                continue;
            }
            self.delete(&api, &name).await?;
            busy = true;
        }
        Ok((!busy && !self.ledger.jobs.is_empty()).then(|| list.metadata.resource_version.unwrap_or_default()))
    }

    /// Gives the controller of an endless Job Pods to adopt, to release or to delete. Out: whether it did; if not, the Job may go.
    async fn disturb(&mut self, client: &Client, job: &Job) -> Result<bool> {
        let (pods, uid) = (Api::<Pod>::default_namespaced(client.clone()), job.uid().unwrap_or_default());
        orphans::settle(&pods, &uid).await.with_context(|| format!("Job {}", job.name_any()))?;
        match self.random.random_range(0..4) {
            0 => return Ok(false),
            1 => {
                let suspension = Patch::Merge(json!({"spec": {"suspend": true}}));
                Api::<Job>::default_namespaced(client.clone()).patch(&job.name_any(), &PatchParams::default(), &suspension).await?;
                self.done.writes += 1;
            }
            _ => self.done.strays += usize::from(orphans::take(&pods, &uid, &mut self.random).await?),
        }
        Ok(true)
    }

    async fn delete(&mut self, api: &Api<Job>, name: &str) -> Result<()> {
        let how = if self.random.random_bool(0.5) { DeleteParams::background() } else { DeleteParams::foreground() };
        self.mark(name, Deletion::Asked);
        api.delete(name, &how).await?;
        self.mark(name, Deletion::Acknowledged);
        self.done.writes += 1;
        Ok(())
    }

    fn mark(&mut self, name: &str, deletion: Deletion) {
        if let Some(entry) = self.ledger.jobs.get_mut(name) {
            entry.deletion = deletion;
        }
    }

    async fn audit(&mut self, client: &Client, job: &Job, shape: Shape) -> Result<()> {
        let uid = job.metadata.uid.clone().unwrap_or_default();
        let api = Api::<Pod>::default_namespaced(client.clone());
        let pods = api.list(&ListParams::default().labels(&format!("{CONTROLLER_UID}={uid}"))).await?.items;
        let evidence = audit::evidence(&audit::directory(&self.evidence, shape, &uid))?;
        audit::count(job, &pods, &evidence)?;
        let lost = pods.iter().filter(|pod| pod.metadata.uid.as_ref().is_some_and(|uid| self.lost.contains(uid)));
        audit::outcome(job, shape, lost.count().try_into()?)?;
        for pod in &pods {
            let name = pod.metadata.name.clone().unwrap_or_default();
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            let log = tokio::time::timeout(STUCK, api.logs(&name, &LogParams::default())).await.context("no log comes")?;
            let log = match log {
                // Its shim was killed before it had opened the log.
                Err(kube::Error::Api(status)) if self.lost.contains(&uid) && status.message.ends_with("is not on this node") => {
                    String::new()
                }
                log => log.with_context(|| format!("logs of Pod {name}: {}", json!(pod.status)))?,
            };
            let evidence = evidence.get(&uid).cloned().unwrap_or_default();
            audit::container(pod, shape, &evidence, self.lost.contains(&uid), &log)
                .with_context(|| format!("Pod {name} {uid}: {}", json!(pod.status)))?;
            self.done.pods += 1;
            self.done.lines += log.lines().count();
        }
        Ok(())
    }

    /// Audits and deletes until none of its Jobs is left.
    pub async fn finish(&mut self, client: &Client) -> Result<()> {
        self.compare(client).await?;
        while !self.ledger.jobs.is_empty() {
            if let Some(revision) = self.look(client, true).await? {
                next_of_jobs(client, &revision).await?;
            }
        }
        scheduled_runs::finish(client, &self.evidence).await
    }
}

async fn next_of_jobs(client: &Client, revision: &str) -> Result<()> {
    next(&Api::<Job>::default_namespaced(client.clone()), &ListParams::default(), revision).await
}

fn is_suspended(job: &Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true))
}

fn runs(job: &Job) -> bool {
    job.status.as_ref().and_then(|status| status.ready).unwrap_or(0) > 0
}

/// Deletes everything and waits until it is gone.
pub async fn clear(client: Client) -> Result<()> {
    let (how, all) = (DeleteParams::background(), ListParams::default());
    Api::<Job>::default_namespaced(client.clone()).delete_collection(&how, &all).await?;
    // These are left only where a law was broken.
    scheduled_runs::api(&client).delete_collection(&how, &all).await?;
    Api::<Pod>::default_namespaced(client.clone()).delete_collection(&how, &all.clone().labels(orphans::TAKEN_FROM)).await?;
    let pods = Api::<Pod>::all(client);
    loop {
        let list = pods.list(&all).await?;
        if list.items.is_empty() {
            return Ok(());
        }
        next(&pods, &all, &list.metadata.resource_version.unwrap_or_default())
            .await
            .with_context(|| format!("these Pods do not go: {}", json!(list.items)))?;
    }
}
