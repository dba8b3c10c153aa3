//! The runtime's state on disk and on tmpfs, and its recovery after a crash.

pub mod checksum;
pub mod directories;
pub(super) mod intent_files;
pub mod leftovers;
pub(super) mod locks;
pub mod records;
pub(super) mod recovery;
pub(super) mod relocation;
pub(super) mod tmpfs;
