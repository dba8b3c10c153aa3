//! Tests of a shared host: devices, fair share and gangs.
#![allow(clippy::unwrap_used)]

mod allocation;
mod commands;
mod fair_share;
mod gangs;

use piecework_harness::main;
