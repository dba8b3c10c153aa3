//! Reads, checks, adapts and submits manifests.
//!
//! Objects are JSON values, because a manifest can contain any kind, and its mistakes must reach
//! the server that explains them. Nothing here parses flags or prints.
//!
//! [`manifests`] are [`read`] from files, pass [`check`] and [`adapt`], are ordered into [`stages`],
//! and are created by a [`rollout`], which leaves their Jobs to [`piecework_jobs`].

pub mod adapt;
pub mod apply;
mod bare_pods;
pub mod check;
mod companions;
mod data_usage;
pub mod definitions;
pub mod detached;
pub mod document;
pub mod error;
mod fields;
pub mod filter;
mod finding;
mod foreign;
pub mod json;
pub mod limits;
pub mod manifests;
pub mod origin;
pub mod read;
pub mod recreate;
mod remedy;
pub mod rerun;
pub mod rollout;
mod selection;
pub mod services;
pub mod stages;
pub mod three_way_merge;
mod variables;
mod webhooks;
pub mod yaml;

pub use remedy::command as command_line;
