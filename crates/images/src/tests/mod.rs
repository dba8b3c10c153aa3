//! Tests of the store as a whole, on images made here: unpacking, import in every form, hostile archives, pull from a real registry.
#![allow(clippy::unwrap_used)]

mod auth;
mod builder;
mod endpoints;
mod failures;
mod import;
mod layouts;
mod registry;
mod unpacking;
