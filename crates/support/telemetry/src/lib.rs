//! Error reporting, logging and metrics support shared by all components.
//!
//! - [`format_error_chain`] renders an error and its sources on one line.
//! - [`LogQueue`] writes log lines from a background thread, so a slow reader blocks no caller.
//! - [`metrics`] registers Prometheus metrics and encodes them for `/metrics`.
//!
//! # Examples
//!
//! Count events and expose them to Prometheus:
//!
//! ```
//! use piecework_telemetry::metrics::{encode, register};
//! use prometheus_client::{metrics::counter::Counter, registry::Registry};
//!
//! let mut registry = Registry::default();
//! let pulls: Counter = register(&mut registry, "pulls", "Images pulled", Counter::default());
//! pulls.inc();
//! assert!(encode(&registry).ends_with("pulls_total 1\n"));
//! ```
//!
//! Log an error without blocking, then flush before exiting:
//!
//! ```
//! use std::io::{self, Write};
//!
//! use piecework_telemetry::{LogQueue, format_error_chain};
//!
//! let mut log = LogQueue::default();
//! log.start(io::stderr());
//! let error = io::Error::other("disk full");
//! log.write_all(format!("{}\n", format_error_chain(&error)).as_bytes())?;
//! log.finish();
//! # Ok::<(), io::Error>(())
//! ```

mod error_chain;
mod log_queue;
pub mod metrics;
mod process;

pub use error_chain::{append_sources, format_error_chain};
pub use log_queue::LogQueue;
pub use process::encode_process_metrics;
