//! Turns store changes into the event stream of a watch.
//!
//! `stream` owns the store subscription, the bookmarks and the timeout. `events` applies the
//! selectors and encodes each change, and `pacing` limits how often network watches write. This
//! layer has no shared state; each stream holds a handle to storage.

pub(crate) mod events;
pub(crate) mod pacing;
pub(crate) mod stream;
