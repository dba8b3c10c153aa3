//! The API server's part of the batch product: Job history, content, the queue and team rules.
//!
//! Its modules belong to the layers whose names they have, and `queue_index` to `storage`.

pub(crate) mod admission;
pub(crate) mod content;
pub(crate) mod handlers;
pub(crate) mod history;
pub(crate) mod queue_index;
