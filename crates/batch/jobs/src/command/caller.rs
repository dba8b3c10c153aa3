//! The user and the process that a command line comes from.

use std::{collections::BTreeMap, ffi::OsString, path::PathBuf};

/// What a command would inherit in the user's shell.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub user: UnixUser,
    pub umask: u32,
    /// The current directory, if it exists.
    pub directory: Option<PathBuf>,
    /// May hold secrets, so it must not become part of a Job.
    pub variables: BTreeMap<OsString, OsString>,
    /// Soft resource limits, by their names in getrlimit(2) without `RLIMIT_`.
    pub limits: Vec<(&'static str, u64)>,
    pub stdin: StdinKind,
    /// The default name of a node on this machine.
    pub hostname: String,
    pub boot_id: String,
    pub cpus: u32,
}

/// The IDs of a process. The default is root without supplementary groups.
#[derive(Debug, Clone, Default)]
pub struct UnixUser {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

/// What standard input is connected to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StdinKind {
    /// `/dev/null`, or nothing that can be read.
    #[default]
    Null,
    Terminal,
    /// A pipe or file that is already at its end.
    Empty,
    /// A pipe, file, socket or device that has data or may get some.
    Data,
}
