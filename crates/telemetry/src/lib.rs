//! Error reporting, logging and metrics support shared by all components.

mod error_chain;

pub use error_chain::{append_sources, format_error_chain};
