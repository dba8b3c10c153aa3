//! Reads and follows container logs in the CRI format. Only the runtime writes them.
//!
//! For each request, `selection` picks the container attempt, `segments` opens its rotated files,
//! `tail` finds the start offset, and `stream` decodes and sends the output. `backlog` keeps files
//! open for followers that lag behind rotation. `export` packages a log for the Job history.

mod backlog;
pub mod export;
pub mod options;
mod segments;
pub mod selection;
pub mod stream;
mod tail;
#[cfg(test)]
mod tests;
pub mod watch;

pub use backlog::RetentionBudget;
pub use stream::read_last_bytes;
