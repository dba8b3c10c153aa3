//! Container logs: reading files in the CRI format, following them, and the server that hands them out.
//!
//! In: log files that shims write. Out: text. Never: writes to a log file.

mod backlog;
pub mod cri;
pub mod options;
pub mod parts;
pub mod server;
pub mod stream;
pub mod tail;
#[cfg(test)]
mod tests;
pub mod which;

pub use backlog::Room;
pub use stream::last_bytes;
