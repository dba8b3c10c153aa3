//! Access to the host: system information, resource statistics and the agent's directories.

pub mod disk;
pub mod disk_usage;
pub mod info;
pub mod paths;
pub mod psi;
pub mod stats;
