//! Tests of what a new user meets first: the guide, help, configuration, `doctor` and `with`.

mod config;
mod demo;
mod doctor;
pub mod examples;
pub mod guide;
mod help;
mod interface;
mod with;
