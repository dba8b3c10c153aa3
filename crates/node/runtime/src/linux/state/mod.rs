//! The runtime's state on disk and on tmpfs, and its recovery after a crash.
//!
//! Sandbox and container records live on a tmpfs, so they survive an agent restart but not a
//! reboot. Each container's start intent is also synced to disk, so after a reboot the container is
//! reported as lost instead of being started again. At startup, `recovery` removes the kernel
//! resources that no record accounts for.

pub mod checksum;
pub mod directories;
pub(crate) mod identity;
pub(super) mod intent_files;
pub mod leftovers;
pub(super) mod locks;
pub mod records;
pub(super) mod recovery;
pub(super) mod tmpfs;
