//! Tests of the batch product: its commands, manifests, history, dashboard and team servers.

mod attempts;
mod batch_option;
mod collect;
mod control;
mod dashboard;
mod interruptions;
mod items;
mod logs;
mod manifests;
mod names;
mod output;
mod policies;
mod records;
mod results;
mod run;
mod runner;
mod sharing;
pub mod shell;
mod team;
mod upload;
