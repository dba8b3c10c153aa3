//! The children of a shim: how they are cloned and report errors, their user and their signals.

pub(super) mod child;
pub(super) mod command;
pub(super) mod signals;
pub(super) mod user;
