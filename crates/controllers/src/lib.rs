//! The controllers of the control plane.
//!
//! Each controller reads informer caches, gets a plan from `piecework-reconcile` or
//! `piecework-scheduler`, and applies it through the Kubernetes API. At most one worker handles a
//! given key at a time. [`run`] starts the controllers; [`run_elected`] adds leader election.
//!
//! - Workloads: [`job`], [`cronjob`], `ttl`.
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
mod ttl;
mod volumes;
mod worker;
mod writes;

pub use auth::certificates;
use futures::future::BoxFuture;
use informers::Informers;
use piecework_client::{
    clock::Clock,
    clock_jump::jump,
    election::{Elector, Timing},
    workqueue::Workqueue,
};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::task::JoinSet;
pub use volumes::HostVolumes;

/// What the controllers see to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Scope {
    /// Everything that a piecework server needs, nodes and scheduling included.
    #[default]
    Everything,
    /// Jobs, CronJobs and the time to live of finished Jobs, on a server that has no controllers for them.
    Workloads,
    /// Only the Jobs whose `spec.managedBy` has this value, on a server with controllers of its own.
    ManagedBy(String),
}

#[derive(Debug, Clone)]
pub struct Options {
    pub scope: Scope,
    /// Cap of the Pod failure back-off: the seed's six minutes by default.
    pub job_backoff_cap: Duration,
    pub job_workers: usize,
    /// Zone of CronJobs that name none: the machine's by default (spec/jobs.md 7.1).
    pub local_zone: jiff::tz::TimeZone,
    /// A node that was not heard of for so long is unknown.
    pub node_monitor_grace_period: Duration,
    /// How often nodes are looked at although nothing happens.
    pub node_monitor_period: Duration,
    /// What the controllers count; whoever starts them shows its text.
    pub metrics: Arc<metrics::Metrics>,
    /// Where volumes of the class `local` are made. `None`: they are made by servers that have a place for them.
    pub volumes: Option<HostVolumes>,
    /// Who signs certificates. `None`: requests are left to others.
    pub authority: Option<Arc<dyn certificates::Authority>>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            scope: Scope::default(),
            job_backoff_cap: limits::JOB_BACKOFF_CAP,
            job_workers: limits::JOB_WORKERS,
            local_zone: cronjob::machine_zone(),
            node_monitor_grace_period: limits::NODE_MONITOR_GRACE_PERIOD,
            node_monitor_period: limits::NODE_MONITOR_PERIOD,
            metrics: Arc::default(),
            volumes: None,
            authority: None,
        }
    }
}

/// Runs the controllers of the scope until dropped.
#[inline(never)]
pub fn run(client: kube::Client, clock: Arc<dyn Clock>, options: Options) -> BoxFuture<'static, ()> {
    // Boxed so that the future is compiled in this crate instead of in each caller.
    Box::pin(run_controllers(client, clock, options))
}

async fn run_controllers(client: kube::Client, clock: Arc<dyn Clock>, options: Options) {
    let mut informers = Informers::new(&client);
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
    disruption::start(&mut informers, &client, &clock, &mut tasks);
    endpoints::start(&mut informers, &client, &mut tasks);
    quota::start(&mut informers, &client, &clock, &mut tasks);
    if let Some(authority) = options.authority.clone() {
        certificates::start(&mut informers, &client, &clock, authority, &mut tasks);
        auth::bootstrap_tokens::start(&mut informers, &client, &clock, &mut tasks);
    }
    volumes::ephemeral::start(&mut informers, &client, &clock, &mut tasks);
    volumes::start(&mut informers, &client, &clock, options.volumes.clone(), &mut tasks);
    scheduling::start(&mut informers, &client, &clock, options.volumes.map(|host| host.node), &mut tasks);
    informers.run(&mut tasks);
    tasks.wait(clock).await;
}

/// Where the candidates for these controllers meet.
pub const LEADER_NAMESPACE: &str = "kube-system";
/// The Lease they contend for.
pub const LEADER_LEASE: &str = "piecework-controllers";

/// One of several processes that may run the controllers of this scope. `identity`: no other process has it, nor had it.
pub fn candidate(client: &kube::Client, scope: &Scope, clock: Arc<dyn Clock>, identity: String) -> Elector {
    let lease = match scope {
        Scope::Everything | Scope::Workloads => LEADER_LEASE.to_owned(),
        // It works beside those, and beside the controllers of other values.
        Scope::ManagedBy(name) => {
            let words: Vec<&str> = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
            words.join("-").to_ascii_lowercase()
        }
    };
    Elector::new(client, LEADER_NAMESPACE, &lease, identity, clock)
}

/// Times of servers that share a store: fail-over in about three seconds.
pub const SERVER_TIMING: Timing =
    Timing { lease: Duration::from_secs(3), renew: Duration::from_secs(2), retry: Duration::from_millis(500) };

/// As `run`, but only while the candidate holds the Lease; then it contends for it again.
pub async fn run_elected(elector: &Elector, client: kube::Client, clock: Arc<dyn Clock>, options: Options) {
    loop {
        elector.lead(run(client.clone(), clock.clone(), options.clone())).await;
    }
}

/// What runs until `run` is dropped.
#[derive(Default)]
pub struct Tasks {
    set: JoinSet<()>,
    /// What is done after each jump of the clock, in this order.
    after_jumps: Vec<Box<dyn Fn() + Send>>,
}

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.set.spawn(task);
    }

    fn after_jumps(&mut self, act: impl Fn() + Send + 'static) {
        self.after_jumps.push(Box::new(act));
    }

    /// For a queue whose delays stand for times of the clock: after a jump its keys are looked at, and their delays reckoned anew.
    fn follow_clock<K: Ord + Clone + Send + 'static>(&mut self, queue: &Workqueue<K>) {
        let queue = queue.clone();
        self.after_jumps(move || queue.release_delayed());
    }

    /// Never returns while all is well; a panic in a shell goes on in the caller.
    async fn wait(mut self, clock: Arc<dyn Clock>) {
        let after_jumps = std::mem::take(&mut self.after_jumps);
        self.spawn(async move {
            loop {
                let by = jump(&*clock).await;
                tracing::info!(seconds = by.as_secs(), "the clock was set, or this machine slept: due times are reckoned anew");
                after_jumps.iter().for_each(|act| act());
            }
        });
        while let Some(outcome) = self.set.join_next().await {
            if let Err(error) = outcome
                && error.is_panic()
            {
                std::panic::resume_unwind(error.into_panic());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use piecework_client::{backoff::RetryLimits, clock_jump::CLOCK_LOOK_PERIOD};
    use tokio::time::Instant;

    /// Always shows the same time, so it is set back all the while.
    struct Stopped;

    impl Clock for Stopped {
        fn now(&self) -> Timestamp {
            Timestamp::UNIX_EPOCH
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_that_wait_for_a_time_are_looked_at_after_jumps() {
        let (queue, mut tasks) = (Workqueue::new(RetryLimits { base: Duration::ZERO, cap: Duration::ZERO }), Tasks::default());
        tasks.follow_clock(&queue);
        let running = tokio::spawn(tasks.wait(Arc::new(Stopped)));
        let begun = Instant::now();
        for looks in 1..4 {
            queue.add_after("tomorrow", Duration::from_secs(86_400));
            assert_eq!(queue.get().await, "tomorrow");
            queue.done(&"tomorrow");
            assert_eq!(begun.elapsed().as_secs(), looks * CLOCK_LOOK_PERIOD.as_secs());
        }
        running.abort();
    }
}
