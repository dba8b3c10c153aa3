//! Runs all controllers against an in-process API server and store, with a scripted node agent
//! instead of containers.

#![allow(clippy::unwrap_used)]

mod cluster;
mod cronjobs;
mod custom_resources;
mod fairness;
mod gangs;
mod garbage_collection;
mod jobs;
mod metrics;
mod quota;
mod scheduling;
mod service_accounts;
mod services;
mod stalled_writes;
