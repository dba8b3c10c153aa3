//! Filesystem operations that need stronger guarantees than [`std::fs`] provides.

mod atomic;
pub mod private;
mod remove;

pub use atomic::{Durability, write_atomic};
pub use remove::remove_tree;
