//! The steps around the creation of a Job: checks, inputs, TTLs, webhooks and removal.

pub mod capacity;
pub mod created;
pub mod dependencies;
pub mod gang;
mod host_nodes;
pub mod image;
pub mod inputs;
pub mod name_reuse;
mod namespace_policy;
pub mod notice;
pub mod preflight;
mod project;
pub mod request;
pub mod rerun;
pub mod schedule;
pub mod service_pods;
mod shell_probe;
pub mod stop;
pub mod transfer;
pub mod ttl;
pub mod updates;
pub mod upload;
mod upload_cache;
pub mod webhooks;
