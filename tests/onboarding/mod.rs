//! Tests of what a new user meets first: the guide, help, configuration, `doctor` and `with`.

mod config;
mod demo;
mod doctor;
mod guide;
mod help;
mod with;
