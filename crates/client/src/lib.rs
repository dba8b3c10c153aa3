//! One API client for every component: `kube::Client` over a socket or over the router in this process; informer, workqueue, event
//! recorder, clock, leader election.
//!
//! In: a `kube::Client`. Out: caches that follow the API server, queues of keys, writes through the front door.
//! Never: a decision about a Job; a private wire to the store; unordered iteration (std HashMap) or `select!` without `biased`.

pub mod any_certificate;
mod api;
pub mod backoff;
pub mod clock;
pub mod clock_jump;
pub mod complaint;
pub mod election;
pub mod foreign;
pub mod informer;
pub mod metadata_only;
pub mod owner;
pub mod patch;
pub mod path;
pub mod recorder;
pub mod workqueue;

pub use api::Api;

#[cfg(test)]
mod fake_server;
