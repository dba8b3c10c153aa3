//! Accepts requests over TLS or in process, and runs them through the `pipeline`.

pub(crate) mod audit;
mod body_drain;
mod deadline;
pub(crate) mod in_process;
pub(crate) mod listener;
pub(crate) mod pipeline;
