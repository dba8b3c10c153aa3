//! Filesystem operations that need stronger guarantees than [`std::fs`] provides.
//!
//! - [`write_atomic`] replaces a file without exposing partial contents.
//! - [`private`] stores keys and credentials so that only their owner can read them.
//! - [`remove_tree`] removes an untrusted directory tree of any depth without following symbolic
//!   links or crossing mount points.
//! - [`walk_tree`] lists a deep tree without running out of descriptors.
//! - [`pack_tree`] saves a tree that is in use.
//! - [`is_data_directory`] tells piecework's directories from the user's.
//! - [`pause`] keeps a process from being stopped with a lock that others need.
//!
//! # Examples
//!
//! ```
//! use piecework_fs::{Durability, private, remove_tree, write_atomic};
//!
//! let root = tempfile::tempdir()?;
//! let directory = root.path().join("state");
//! private::make_directory(&directory)?;
//!
//! let path = directory.join("node-name");
//! write_atomic(&path, b"worker-1", 0o644, Durability::Synced)?;
//! assert_eq!(std::fs::read(&path)?, b"worker-1");
//!
//! remove_tree(&directory)?;
//! assert!(!directory.exists());
//! # Ok::<(), std::io::Error>(())
//! ```

mod atomic;
mod btrfs;
mod data_directory;
mod network;
mod pack;
pub mod pause;
pub mod private;
mod remove;
mod walk;

pub use atomic::{Durability, write_atomic};
pub use data_directory::{
    DOCTOR_PREFIX, find_foreign_entry, is_data_directory, mark_data_directory,
};
pub use network::{has_global_locks, is_network_directory, is_network_file};
pub use pack::{copy_tree, pack_tree, unpack_tree};
pub use remove::{remove_own_tree, remove_tree};
pub use walk::{convert_walk_error, walk_tree};
