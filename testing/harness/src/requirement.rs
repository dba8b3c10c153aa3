//! Host requirements of tests.
//!
//! These checks share no code with piecework, so a defect in its own host detection fails tests
//! instead of skipping them.

use std::{env, fmt, fs, path::Path};

/// A precondition of a test.
#[derive(Clone, Copy)]
pub enum Requirement {
    /// Effective UID 0 with `CAP_SYS_ADMIN`. Mandatory in CI.
    Root,
    /// A program that `scripts/setup` installs: a name in `PATH`, or an absolute path. Mandatory
    /// in CI.
    Program(&'static str),
    /// Something else that `scripts/setup` installs, as a noun phrase and a probe. Mandatory in CI.
    Tool(&'static str, fn() -> bool),
    /// A kernel feature, detected by a file under `/proc`, `/sys` or `/dev`. Optional in CI.
    KernelFile(&'static str),
    /// Any other property of the host, as a noun phrase and a probe. Optional in CI.
    Feature(&'static str, fn() -> bool),
}

impl Requirement {
    /// Checks the requirement on this host.
    pub fn is_met(&self) -> bool {
        match self {
            Self::Root => nix::unistd::geteuid().is_root() && has_cap_sys_admin(),
            // Joining an absolute path replaces the directory.
            Self::Program(name) => env::split_paths(&env::var_os("PATH").unwrap_or_default())
                .any(|directory| directory.join(name).is_file()),
            Self::KernelFile(path) => Path::new(path).exists(),
            Self::Tool(_, probe) | Self::Feature(_, probe) => probe(),
        }
    }

    pub(crate) fn is_mandatory_in_ci(&self) -> bool {
        matches!(self, Self::Root | Self::Program(_) | Self::Tool(..))
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => formatter.write_str("root with CAP_SYS_ADMIN"),
            Self::Program(name) => write!(formatter, "the program {name}"),
            Self::KernelFile(path) => write!(formatter, "a kernel that provides {path}"),
            Self::Tool(description, _) | Self::Feature(description, _) => {
                formatter.write_str(description)
            }
        }
    }
}

fn has_cap_sys_admin() -> bool {
    const CAP_SYS_ADMIN: u64 = 1 << 21;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    effective.is_some_and(|set| set & CAP_SYS_ADMIN != 0)
}
