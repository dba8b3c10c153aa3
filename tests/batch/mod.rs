//! End-to-end tests of history, the batch commands and the Job extensions.

mod attempts;
mod batch_option;
mod collect;
mod control;
mod interruptions;
mod items;
mod logs;
mod names;
mod output;
mod policies;
mod records;
mod results;
mod run;
mod runner;
mod shell;
mod upload;
