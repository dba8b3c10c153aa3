//! The runtime's state on disk and on tmpfs, which the agent and the shims share.
//!
//! Sandbox and container records live on a tmpfs, so they survive an agent restart but not a
//! reboot. Each container's start intent is also synced to disk, so after a reboot the container is
//! reported as lost instead of being started again. At startup, `linux::recovery` removes the
//! kernel resources that no record accounts for.

pub mod checksum;
pub mod directories;
pub(crate) mod id_ranges;
pub(crate) mod identity;
pub(crate) mod intent_files;
pub mod leftovers;
pub(crate) mod liveness;
pub(crate) mod overlay;
pub mod records;
pub(crate) mod shared_etc;
pub(crate) mod shared_memory;
pub(crate) mod tmpfs;
