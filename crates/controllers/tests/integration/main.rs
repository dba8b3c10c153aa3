//! All shells against a real API server over a real store in this process; a scripted node agent stands in for containers. No sockets.

#![allow(clippy::unwrap_used)]

mod cluster;
mod cronjobs;
mod fairness;
mod garbage_collection;
mod jobs;
mod metrics;
mod quota;
mod scheduling;
mod service_accounts;
mod services;
