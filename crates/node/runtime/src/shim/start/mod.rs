//! A container's or host program's process, from clone to exec.

pub(crate) mod host;
pub(crate) mod host_devices;
pub(crate) mod init;
pub(crate) mod program;
