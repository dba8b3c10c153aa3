//! Tests of a shared host: devices, fair share and gangs.

mod allocation;
mod commands;
mod fair_share;
mod gangs;
