//! A container process from clone to exec: namespaces, user, capabilities and signals.

pub(super) mod capabilities;
pub(super) mod child;
pub(super) mod command;
pub(super) mod host;
pub(super) mod host_devices;
pub(super) mod init;
pub(super) mod program;
pub(super) mod signals;
pub(super) mod user;
