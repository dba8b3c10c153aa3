//! Test suites that run against every backend.
#![allow(clippy::unwrap_used)]

pub(crate) mod conformance;
pub(crate) mod model;
