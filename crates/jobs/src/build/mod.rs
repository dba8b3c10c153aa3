//! Builds Jobs from commands and from earlier Jobs. Nothing here contacts a server.

mod arguments;
pub mod command;
mod execution;
pub mod gpus;
pub mod host;
pub mod lines;
pub mod portability;
pub mod references;
pub mod rerun;
pub mod spec;
mod threads;
mod validate;
