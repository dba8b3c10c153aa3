//! The controllers of the control plane.
//!
//! Each controller reads informer caches, gets a plan from `piecework-reconcile` or
//! `piecework-scheduler`, and applies it through the Kubernetes API. At most one worker handles a
//! given key at a time. [`run`] starts the controllers; [`run_elected`] adds leader election.
//!
//! - Workloads: [`job`], [`cronjob`], `ttl`, [`webhook`].
//! - Deployments, ReplicaSets, ReplicationControllers and StatefulSets: `workloads`.
//! - Placement: [`scheduling`], [`nodes`], `disruption`, `quota`.
//! - Cleanup: [`gc`], [`podgc`], [`namespaces`].
//! - Networking, storage and credentials: `endpoints`, `volumes`, `auth`.
//! - Shared code: `informers`, `registry`, `worker`, `writes`, [`limits`], [`metrics`].
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use piecework_client::clock::SystemClock;
//! use piecework_controllers::{Options, Scope};
//!
//! # async fn example(client: kube::Client) {
//! let options = Options { scope: Scope::Workloads, ..Options::default() };
//! piecework_controllers::run(client, Arc::new(SystemClock), options).await;
//! # }
//! ```

mod auth;
pub mod cronjob;
mod disruption;
mod endpoints;
pub mod gc;
mod informers;
pub mod job;
pub mod limits;
pub mod metrics;
pub mod namespaces;
pub mod nodes;
pub mod podgc;
mod quota;
mod registry;
pub mod scheduling;
pub mod test_clock;
mod ttl;
mod volumes;
pub mod webhook;
mod worker;
mod workloads;
mod write_pool;
mod writes;

use std::{future::Future, sync::Arc, time::Duration};

pub use auth::certificates;
use futures::future::BoxFuture;
use informers::Informers;
use piecework_client::{
    clock::{Clock, RealTime},
    clock_jump::wait_for_jump,
    election::{ElectionTiming, Elector},
    workqueue::{Backlog, Workqueue},
};
pub use piecework_scheduler::{FairPolicy, SchedulingOrder};
use tokio::task::JoinSet;
pub use ttl::retirement::RetirementCheck;
pub use volumes::HostVolumes;

/// Selects which controllers run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Scope {
    /// All controllers of a piecework server, including the scheduler.
    #[default]
    Everything,
    /// The Job, CronJob and TTL controllers, for an API server that has none.
    Workloads,
    /// Only Jobs with this `spec.managedBy` value, alongside a cluster's own controllers.
    ManagedBy(String),
}

/// Controller configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// The controllers to run.
    pub scope: Scope,
    /// Maximum backoff after Pod failures. Defaults to six minutes, as on the Jobs page.
    pub job_backoff_cap: Duration,
    /// Deletes all but the last complete commands, once the history has them and they pass this.
    pub retirement_check: Option<RetirementCheck>,
    /// The number of Jobs synced concurrently.
    pub job_workers: usize,
    /// The time zone for CronJobs without `timeZone`. Defaults to the host's (spec/jobs.md 7.1).
    /// It is looked up on use, because that lists the time zone database.
    pub local_zone: fn() -> jiff::tz::TimeZone,
    /// Time without a heartbeat after which a node's status becomes `Unknown`.
    pub node_monitor_grace_period: Duration,
    /// How often node health is checked.
    pub node_monitor_period: Duration,
    /// The order in which Pods of equal priority get capacity.
    pub scheduling_order: SchedulingOrder,
    /// The parameters of the fair order.
    pub fair_policy: FairPolicy,
    /// How many recently used Jobs, and waiting Pods, the caches do not pack (ADR 0052).
    pub recent_decoded_objects: usize,
    /// The metrics to record. The caller serves them.
    pub metrics: Arc<metrics::Metrics>,
    /// Where to provision volumes of the `local` class. `None` leaves this to other servers.
    pub volumes: Option<HostVolumes>,
    /// Names of further StorageClasses that work like `local`. Requires `volumes`.
    pub storage_class_aliases: Vec<String>,
    /// The CA for certificate requests. `None` disables the certificate and bootstrap token
    /// controllers.
    pub signer: Option<Arc<dyn certificates::CertificateSigner>>,
    /// The destinations, default key and transport of Job webhooks.
    pub webhooks: webhook::WebhookOptions,
    /// Lets tests advance the clock, which must be the driver's.
    pub clock_driver: Option<Arc<test_clock::ClockDriver>>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            scope: Scope::default(),
            job_backoff_cap: limits::JOB_BACKOFF_CAP,
            retirement_check: None,
            job_workers: limits::JOB_WORKERS,
            local_zone: cronjob::system_time_zone,
            node_monitor_grace_period: limits::NODE_MONITOR_GRACE_PERIOD,
            node_monitor_period: limits::NODE_MONITOR_PERIOD,
            scheduling_order: SchedulingOrder::default(),
            fair_policy: FairPolicy::default(),
            recent_decoded_objects: limits::RECENT_DECODED_OBJECTS,
            metrics: Arc::default(),
            volumes: None,
            storage_class_aliases: Vec::new(),
            signer: None,
            webhooks: webhook::WebhookOptions::default(),
            clock_driver: None,
        }
    }
}

/// Runs the controllers of the scope until dropped.
#[inline(never)]
pub fn run(
    client: kube::Client,
    clock: Arc<dyn Clock>,
    options: Options,
) -> BoxFuture<'static, ()> {
    // Boxed so that the future is compiled in this crate instead of in each caller.
    Box::pin(run_controllers(client, clock, options))
}

async fn run_controllers(client: kube::Client, clock: Arc<dyn Clock>, options: Options) {
    let mut informers = Informers::with_decoded_limit(&client, options.recent_decoded_objects);
    let mut tasks = Tasks::default();
    job::start(&mut informers, &client, &clock, &options, &mut tasks);
    match options.scope {
        Scope::Everything => {}
        Scope::ManagedBy(_) => {
            informers.run_jobs(&mut tasks);
            return tasks.wait(clock).await;
        }
        Scope::Workloads => {
            cronjob::start(&mut informers, &client, &clock, &options, &mut tasks);
            ttl::start(&mut informers, &client, &clock, &options, &mut tasks);
            informers.run_workloads(&mut tasks);
            return tasks.wait(clock).await;
        }
    }
    cronjob::start(&mut informers, &client, &clock, &options, &mut tasks);
    ttl::start(&mut informers, &client, &clock, &options, &mut tasks);
    gc::start(&mut informers, &client, &clock, &mut tasks);
    podgc::start(&mut informers, &client, &clock, &mut tasks);
    nodes::start(&mut informers, &client, &clock, &options, &mut tasks);
    namespaces::start(&mut informers, &client, &clock, &mut tasks);
    auth::role_aggregation::start(&mut informers, &client, &mut tasks);
    workloads::start(&mut informers, &client, &clock, &mut tasks);
    disruption::start(&mut informers, &client, &clock, &mut tasks);
    endpoints::start(&mut informers, &client, &mut tasks);
    quota::start(&mut informers, &client, &clock, &mut tasks);
    if let Some(driver) = &options.clock_driver {
        driver.attach(&mut informers, &client, &tasks);
    }
    if let Some(signer) = options.signer.clone() {
        let clock: Arc<dyn Clock> = Arc::new(RealTime(clock.clone()));
        certificates::start(&mut informers, &client, &clock, signer, &mut tasks);
        auth::bootstrap_tokens::start(&mut informers, &client, &clock, &mut tasks);
    }
    volumes::ephemeral::start(&mut informers, &client, &clock, &mut tasks);
    volumes::start(
        &mut informers,
        &client,
        &clock,
        options.volumes.clone(),
        options.storage_class_aliases.clone(),
        &mut tasks,
    );
    scheduling::start(
        &mut informers,
        &client,
        &clock,
        options.volumes.map(|host| host.node),
        (options.scheduling_order, options.fair_policy),
        &options.metrics,
        &mut tasks,
    );
    informers.run(&mut tasks);
    tasks.wait(clock).await;
}

/// The namespace of the leader Lease.
pub const LEADER_NAMESPACE: &str = "kube-system";
/// The name of the leader Lease.
pub const LEADER_LEASE: &str = "piecework-controllers";

/// Creates a leader election candidate for `scope`. `identity` must be unique, even across
/// restarts.
pub fn create_elector(
    client: &kube::Client,
    scope: &Scope,
    clock: Arc<dyn Clock>,
    identity: String,
) -> Elector {
    let lease = match scope {
        Scope::Everything | Scope::Workloads => LEADER_LEASE.to_owned(),
        // Each manager name has its own Lease, so that they can run side by side.
        Scope::ManagedBy(name) => {
            let parts: Vec<&str> = name
                .split(|c: char| !c.is_ascii_alphanumeric())
                .filter(|part| !part.is_empty())
                .collect();
            parts.join("-").to_ascii_lowercase()
        }
    };
    Elector::new(client, LEADER_NAMESPACE, &lease, identity, clock)
}

/// Election timing for servers that share a store, with failover in about three seconds.
pub const SERVER_TIMING: ElectionTiming = ElectionTiming {
    lease: Duration::from_secs(3),
    renew: Duration::from_secs(2),
    retry: Duration::from_millis(500),
};

/// Like [`run`], but only while `elector` holds the Lease. Rejoins the election after losing it.
pub async fn run_elected(
    elector: &Elector,
    client: kube::Client,
    clock: Arc<dyn Clock>,
    options: Options,
) {
    loop {
        elector.lead(run(client.clone(), clock.clone(), options.clone())).await;
    }
}

type JumpCallback = Arc<dyn Fn() + Send + Sync>;
type BacklogReader = Arc<dyn Fn() -> Backlog + Send + Sync>;

/// The controllers' background tasks, which are aborted on drop.
#[derive(Default)]
pub struct Tasks {
    set: JoinSet<()>,
    /// Callbacks to run, in order, after each clock jump.
    jump_callbacks: Vec<JumpCallback>,
    /// One for each queue with wall-clock deadlines.
    backlogs: Vec<BacklogReader>,
}

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.set.spawn(task);
    }

    fn on_clock_jump(&mut self, callback: impl Fn() + Send + Sync + 'static) {
        self.jump_callbacks.push(Arc::new(callback));
    }

    /// Requeues delayed keys after a clock jump, so that wall-clock deadlines are recomputed.
    fn requeue_on_clock_jump<K: Ord + Clone + Send + 'static>(&mut self, queue: &Workqueue<K>) {
        let reader = queue.clone();
        self.backlogs.push(Arc::new(move || reader.backlog()));
        let queue = queue.clone();
        self.on_clock_jump(move || queue.release_delayed());
    }

    /// Runs indefinitely and propagates panics from any task.
    async fn wait(mut self, clock: Arc<dyn Clock>) {
        let jump_callbacks = std::mem::take(&mut self.jump_callbacks);
        self.spawn(async move {
            loop {
                let offset = wait_for_jump(&*clock).await;
                tracing::info!(
                    seconds = offset.as_secs(),
                    "the system clock changed or the host resumed from suspend; \
                     recomputing deadlines"
                );
                jump_callbacks.iter().for_each(|callback| callback());
            }
        });
        while let Some(outcome) = self.set.join_next().await {
            worker::propagate_panic(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use piecework_client::{backoff::RetryLimits, clock_jump::CLOCK_CHECK_INTERVAL};
    use tokio::time::Instant;

    use super::*;

    /// Never advances, which looks like repeated backward jumps.
    struct FrozenClock;

    impl Clock for FrozenClock {
        fn now(&self) -> Timestamp {
            Timestamp::UNIX_EPOCH
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requeues_delayed_keys_after_clock_jump() {
        let queue = Workqueue::new(RetryLimits { base: Duration::ZERO, cap: Duration::ZERO });
        let mut tasks = Tasks::default();
        tasks.requeue_on_clock_jump(&queue);
        let running = tokio::spawn(tasks.wait(Arc::new(FrozenClock)));
        let start = Instant::now();
        for checks in 1..4 {
            queue.add_after("tomorrow", Duration::from_secs(86_400));
            assert_eq!(queue.get().await, "tomorrow");
            queue.done(&"tomorrow");
            assert_eq!(start.elapsed().as_secs(), checks * CLOCK_CHECK_INTERVAL.as_secs());
        }
        running.abort();
    }
}
