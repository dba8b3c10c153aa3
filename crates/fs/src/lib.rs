//! Filesystem operations that need stronger guarantees than [`std::fs`] provides.

pub mod private;
mod remove;

pub use remove::remove_tree;
