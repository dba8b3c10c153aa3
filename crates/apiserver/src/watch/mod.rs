//! Turns store changes into the event stream of a watch.
//!
//! This layer has no shared state; each stream holds a handle to storage.

pub(crate) mod events;
pub(crate) mod pacing;
pub(crate) mod stream;
