//! What a client does with Jobs, shared by the commands and the dashboard.
//!
//! Nothing here parses flags or prints. Notes for the user go to a
//! [`Reporter`](piecework_client::untyped::Reporter).
//!
//! - Creating: [`build`], [`submit`], [`rerun`], [`resume`], [`trigger`].
//! - Finding: [`sweep`], [`scheduled_runs`].
//! - Changing: [`control`], [`steering`], [`requests`].
//! - Reading results: [`source`], and on top of it [`output`], [`results`] and [`collect`].
//! - Reading state: [`status`], [`watch`], [`history`], [`queue`], [`why`], [`notice_need`].

pub mod access;
pub mod authorship;
pub mod build;
pub mod caller;
pub mod collect;
pub mod content;
pub mod control;
pub mod duration;
pub mod fields;
pub mod history;
pub mod image;
pub mod kueue;
pub mod last_job;
pub mod limits;
pub mod manifest;
pub mod notice_need;
pub mod output;
pub mod queue;
pub mod requests;
pub mod rerun;
pub mod results;
pub mod resume;
pub mod scheduled_runs;
pub mod service_pods;
pub mod source;
pub mod status;
pub mod steering;
pub mod submit;
pub mod suggestion;
pub mod sweep;
pub mod trigger;
pub mod usage;
pub mod watch;
pub mod why;
