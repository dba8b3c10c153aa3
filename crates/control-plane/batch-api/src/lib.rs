//! What the batch product adds to the Kubernetes API: its annotations and its own resources.
//!
//! The crate performs no I/O. It is separate from [`piecework_api`], so that a change here does not
//! rebuild that crate.
//!
//! | Area | Modules |
//! |---|---|
//! | Policies of a Job | [`extensions`], [`backoff_curve`], [`image_pin`], [`host_process`] |
//! | Time limits | [`run_time`], [`time_limit`] |
//! | Items and their results | [`items`], [`attempts`], [`sweep`] |
//! | The history | [`history`], [`job_record`], [`statistics`] |
//! | Uploaded and collected files | [`files`] |
//! | Commands on Kubernetes | [`launcher`], [`transfer`] |
//! | Team servers | [`team`], [`usage`] |
//! | Additions to the API server | [`kinds`], [`validation`] |

pub mod attempts;
pub mod backoff_curve;
pub mod extensions;
pub mod files;
pub mod history;
pub mod host_process;
pub mod image_pin;
pub mod items;
pub mod job_record;
pub mod kinds;
pub mod launcher;
pub mod run_time;
pub mod statistics;
pub mod sweep;
pub mod team;
pub mod time_limit;
pub mod transfer;
pub mod usage;
pub mod validation;
pub mod variables;
