//! Reads and follows container logs in the CRI format. Only the runtime writes them.

mod backlog;
mod cri;
pub mod options;
mod segments;
pub mod selection;
pub mod stream;
mod tail;
#[cfg(test)]
mod tests;

pub use backlog::RetentionBudget;
pub use stream::last_bytes;
