//! Prints the output of a Job's attempts, for `run` and `logs`.

mod advice;
mod line_buffer;
mod line_writer;
pub mod missing;
pub mod reader;
pub mod run;
mod spool;

pub use line_buffer::LineBuffer;
pub use spool::list_spool_directories;
