//! Serves the resources of the `piecework.dev` group.

pub(crate) mod content;
pub(crate) mod history;
pub(crate) mod image_pin;
pub(crate) mod queue;
mod range;
pub(crate) mod tag_filter;
