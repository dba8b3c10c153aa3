//! Test suites that run against every backend, and tests of stored formats.
#![allow(clippy::unwrap_used)]

pub(crate) mod conformance;
mod formats;
pub(crate) mod model;
