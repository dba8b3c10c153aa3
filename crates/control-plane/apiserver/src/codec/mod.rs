//! Wire formats: decoding request bodies, content negotiation and encoding responses.

pub(crate) mod body;
pub(crate) mod chunks;
pub(crate) mod compression;
pub(crate) mod duplicate_keys;
mod json_error;
pub(crate) mod list_writer;
pub(crate) mod negotiation;
pub(crate) mod pretty;
pub(crate) mod render;
pub(crate) mod response;
