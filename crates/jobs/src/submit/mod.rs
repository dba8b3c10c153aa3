//! The steps around the creation of a Job: checks, inputs, TTLs and webhooks.

pub mod created;
pub mod dependencies;
pub mod inputs;
pub mod preflight;
pub mod request;
pub mod ttl;
pub mod webhooks;
