//! What both the agent and the shims use of the host: cgroups, processes and privileges.

pub mod cgroup;
pub(crate) mod confinement;
pub mod descendants;
pub mod features;
pub(crate) mod id_map;
pub(crate) mod namespaces;
pub mod peak_memory;
pub mod privileges;
pub mod process;
pub mod process_tree;
pub(crate) mod programs;
pub(crate) mod rlimits;
pub mod rootless;
pub(crate) mod sysctls;
pub mod watch;
