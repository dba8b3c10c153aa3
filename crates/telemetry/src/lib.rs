//! Error reporting, logging and metrics support shared by all components.

mod error_chain;
mod log_queue;

pub use error_chain::{append_sources, format_error_chain};
pub use log_queue::LogQueue;
