//! Accepts requests over TLS or in process.
//!
//! `listener` and `in_process` establish where a request comes from and pass it to `pipeline`,
//! which authenticates, authorizes, throttles, dispatches and audits it in the same way for both.

pub(crate) mod audit;
mod body_drain;
mod deadline;
pub(crate) mod in_process;
pub(crate) mod listener;
pub(crate) mod pipeline;
mod revocation;
