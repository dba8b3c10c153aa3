//! Unprivileged checks for optional features of the host and the built-in runtime.

use std::fs;

use crate::{
    Error,
    host::rootless,
    kernel_release::{self, KernelVersion},
};

/// The number of user and group IDs in a Pod's user namespace.
pub const IDS_PER_POD: u32 = 65_536;
/// RuntimeClass handlers that promise no more isolation than namespaces and cgroups.
const ORDINARY_HANDLERS: &[&str] = &["runc", "crun", "nvidia", "piecework"];
/// The first kernel with idmapped mounts of tmpfs, which holds Secrets and tokens.
const MIN_USER_NAMESPACE_KERNEL: KernelVersion = (6, 3);

/// Why a feature cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; {remedy}")]
pub struct Unavailable {
    pub cause: String,
    /// What the user can do.
    pub remedy: &'static str,
}

impl From<Unavailable> for Error {
    fn from(error: Unavailable) -> Self {
        Error::Unsupported(error.to_string())
    }
}

/// Checks that this process is root on the host.
///
/// # Errors
///
/// Otherwise returns an error that names `feature`.
pub fn require_root(feature: &str) -> Result<(), Unavailable> {
    // In this order, because a user's process may enter rootless mode later, and that is cached.
    if nix::unistd::geteuid().is_root() && !rootless::is_active() {
        return Ok(());
    }
    Err(Unavailable {
        cause: format!("{feature} is not available in rootless mode"),
        remedy: "run piecework as root",
    })
}

/// Checks that the built-in runtime can stand in for a RuntimeClass handler.
///
/// # Errors
///
/// Fails for an unknown handler, since it may be a sandbox such as gVisor or Kata Containers.
pub fn check_handler(handler: &str) -> Result<(), Unavailable> {
    if ORDINARY_HANDLERS.contains(&handler) {
        return Ok(());
    }
    Err(Unavailable {
        cause: format!(
            "the built-in runtime has no handler {handler:?} (it accepts {})",
            ORDINARY_HANDLERS.join(", ")
        ),
        remedy: "run the Pod on a node whose CRI runtime has this handler",
    })
}

/// Checks that Pods can have their own user namespaces.
///
/// # Errors
///
/// Fails in rootless mode, on an old kernel, and if user namespaces are disabled.
pub fn check_user_namespaces() -> Result<(), Unavailable> {
    require_root("hostUsers: false")?;
    if kernel_release::current().is_some_and(|version| version < MIN_USER_NAMESPACE_KERNEL) {
        let (major, minor) = MIN_USER_NAMESPACE_KERNEL;
        return Err(Unavailable {
            cause: format!("hostUsers: false needs Linux {major}.{minor} or newer"),
            remedy: "upgrade the kernel",
        });
    }
    match fs::read_to_string("/proc/sys/user/max_user_namespaces") {
        Ok(limit) if limit.trim() != "0" => Ok(()),
        _ => Err(Unavailable {
            cause: "hostUsers: false needs user namespaces, which are disabled".into(),
            remedy: "raise the sysctl user.max_user_namespaces",
        }),
    }
}
