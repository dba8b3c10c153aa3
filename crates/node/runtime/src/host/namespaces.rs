//! The kinds of namespaces, by their names in `/proc/PID/ns`.

pub(crate) const NETWORK: &str = "net";
pub(crate) const IPC: &str = "ipc";
/// The kind of a user namespace.
pub const USER: &str = "user";
/// Every kind that a sandbox may pin.
pub const KINDS: &[&str] = &[IPC, "uts", NETWORK, USER];
