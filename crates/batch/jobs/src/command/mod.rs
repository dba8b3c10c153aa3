//! Builds Jobs from commands and from earlier Jobs. Nothing here contacts a server.

mod arguments;
pub mod build;
pub mod caller;
pub mod cpus;
pub mod duration;
mod execution;
pub mod files;
pub mod gang;
pub mod gpus;
pub mod host;
mod interpreters;
pub mod line;
pub mod notice;
mod options;
pub mod passed_variables;
mod pod_cache;
pub mod portability;
pub mod preview;
pub mod references;
pub mod rerun;
pub mod schedule;
mod script;
pub mod sources;
pub mod spec;
pub mod targets;
mod template;
mod threads;
pub(crate) mod transfer;
mod validate;

pub use arguments::{describe_command, has_placeholder};
pub(crate) use validate::explain_malformed;
