//! Integration tests for unpacking, importing and pulling, using generated images.
#![allow(clippy::unwrap_used)]

mod auth;
mod builder;
mod endpoints;
mod failures;
mod import;
mod layouts;
mod registry;
mod server;
mod unpacking;
mod versions;
