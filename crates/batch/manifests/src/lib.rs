//! Reads, checks, adapts and submits manifests.
//!
//! Objects are JSON values, because a manifest can contain any kind, and its mistakes must reach
//! the server that explains them. Nothing here parses flags or prints.
//!
//! A [`workload`] is [`read`] from files or built by [`piecework_jobs`], passes [`check`] and
//! [`adapt`], is ordered into [`stages`], and is created by a [`submission`].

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
pub mod gpus;
pub mod item_input;
pub mod json;
pub mod limits;
pub mod origin;
pub mod read;
pub mod recreate;
mod remedy;
pub mod rerun;
mod selection;
pub mod services;
pub mod stages;
pub mod submission;
pub mod three_way_merge;
mod variables;
mod webhooks;
pub mod workload;
pub mod yaml;
