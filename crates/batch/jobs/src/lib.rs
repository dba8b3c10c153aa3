//! What a client does with Jobs, shared by the commands and the dashboard.
//!
//! Nothing here parses flags or prints. Notes for the user go to a
//! [`Reporter`](piecework_client::untyped::Reporter).
//!
//! | Module | Answers |
//! |---|---|
//! | [`command`] | Which Job do these options make? |
//! | [`submit`] | What happens before and after that Job is created? |
//! | [`names`] | Which Job does this name mean? |
//! | [`sweep`] | Which reruns belong to it, and which one holds each item? |
//! | [`results`] | What did each item print and write? |
//! | [`verdict`] | Are those results whole and current? |
//! | [`resume`] | Which of them may a new run keep? |
//! | [`state`] | Why does it wait, and what has it used? |
//! | [`control`] | How is it stopped or changed? |
//!
//! They read a Job through [`object`] while it exists, and through [`history`] afterwards.

pub mod command;
pub mod control;
pub mod history;
pub mod limits;
pub mod names;
pub mod object;
pub mod results;
pub mod resume;
pub mod state;
pub mod submit;
pub mod suggestion;
pub mod sweep;
pub mod verdict;
