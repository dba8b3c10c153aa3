//! Reads a Job's output from its Pods and from the history.

pub mod checksum;
mod collator;
mod destination;
pub(crate) mod input_lookup;
pub mod job_reader;
pub mod line_writer;
mod log_reader;
pub mod missing;
mod prefix;
pub mod readers;
mod records;
pub mod sources;
mod spool;
pub mod stream;

pub use spool::list_spool_directories;
