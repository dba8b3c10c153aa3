//! Controller logic as pure functions from cached objects and the current time to a plan.
//!
//! The `piecework-controllers` crate applies the plans through the API. This crate uses no I/O,
//! clock, randomness or unordered iteration, so equal inputs always produce equal plans.
//!
//! | Area | Modules |
//! |---|---|
//! | Workloads | [`job`], [`cron`], [`ttl`], [`disruption`] |
//! | What piecework adds to Jobs | [`batch`] |
//! | Long-running workloads | [`deployment`], [`replica_set`], [`stateful_set`], [`workload`] |
//! | Garbage collection | [`gc`], [`podgc`], [`namespace`], [`definition`], [`ownership`] |
//! | Nodes, Services and storage | [`node`], [`endpoints`], [`volumes`] |
//! | Credentials and RBAC | [`certificates`], [`bootstrap_tokens`], [`aggregation`] |
//!
//! # Examples
//!
//! A new Job gets as many Pods as its parallelism allows:
//!
//! ```
//! use piecework_reconcile::job::{Stage, TrackedState, reconcile};
//!
//! let job = serde_json::from_value(serde_json::json!({
//!     "metadata": {"name": "pi", "namespace": "default", "uid": "1"},
//!     "spec": {
//!         "parallelism": 2,
//!         "completions": 5,
//!         "selector": {"matchLabels": {"app": "pi"}},
//!         "template": {
//!             "metadata": {"labels": {"app": "pi"}},
//!             "spec": {"restartPolicy": "Never", "containers": [{"name": "pi"}]}
//!         }
//!     }
//! }))?;
//! let plan = reconcile(&job, &[], &TrackedState::default(), jiff::Timestamp::UNIX_EPOCH);
//!
//! let creates_two = |stage: &Stage| matches!(stage, Stage::CreatePods(pods) if pods.len() == 2);
//! assert!(plan.stages.iter().any(creates_two));
//! # Ok::<(), serde_json::Error>(())
//! ```

pub mod aggregation;
pub mod batch;
pub mod bootstrap_tokens;
pub mod certificates;
pub mod cron;
pub mod definition;
pub mod deployment;
pub mod disruption;
pub mod endpoints;
pub mod gc;
pub mod job;
pub mod namespace;
pub mod node;
pub mod ownership;
pub mod podgc;
pub mod replica_set;
pub mod stateful_set;
pub mod ttl;
pub mod volumes;
pub mod workload;

pub use piecework_api::label_selector;
