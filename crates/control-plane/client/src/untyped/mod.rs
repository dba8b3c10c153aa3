//! Requests, discovery and list-and-watch for objects of any kind, as JSON values.

mod client;
pub mod discovery;
mod error;
mod events;
pub mod limits;
pub mod list_watch;
pub mod object;
pub mod paging;
mod reporter;
pub mod watcher;

pub use client::{ApiClient, JSON, MERGE_PATCH, TABLE, append_query, limit_silence};
pub use error::{Failure, describe_request_error};
pub use reporter::{
    ERROR_LABEL, HELP_LABEL, Reporter, Silent, WARNING_LABEL, format_error, format_help,
    format_warning,
};
