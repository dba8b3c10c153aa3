//! Detects whether this process runs in an item or a Slurm allocation, or as a container's command.
//! Each kills all its processes when it ends.

use piecework_runtime::host::process::read_proc_file;
use procfs::{FromRead, process::Stat};

/// What this process runs in. A server that it started would end with it, and have its resources.
#[derive(Clone, Copy)]
pub(super) enum Enclosure {
    /// An item or a Pod of piecework.
    Item,
    SlurmAllocation,
    /// A container that ends when this process does.
    Container,
}

impl Enclosure {
    /// Returns `None` in an ordinary shell.
    pub(super) fn detect() -> Option<Self> {
        let read_parent = |pid: &i32| Some(Stat::from_file(format!("/proc/{pid}/stat")).ok()?.ppid);
        // An item's variables may have been cleared, but its processes cannot leave their tree.
        let mut ancestors =
            std::iter::successors(Some(nix::unistd::getpid().as_raw()), read_parent);
        if ancestors.any(is_supervisor) {
            return Some(Self::Item);
        }
        if is_container_command() {
            return Some(Self::Container);
        }
        let job = std::env::var_os("SLURM_JOB_ID");
        job.is_some_and(|id| !id.is_empty()).then_some(Self::SlurmAllocation)
    }

    /// Explains why no personal server starts here, and what to do instead.
    pub(super) fn explain(self) -> String {
        let (enclosure, alternative) = match self {
            Self::Item => ("an item of another Job", "start that Job with `piecework submit` too"),
            Self::SlurmAllocation => {
                ("a Slurm allocation", "name a server outside it with --kubeconfig")
            }
            Self::Container => (
                "a container that runs only this command",
                "keep a container with `piecework server` and use `docker exec`",
            ),
        };
        format!(
            "cannot start a personal server inside {enclosure}, because it would be killed when \
             that ends; do the work here with `piecework run`, or {alternative}"
        )
    }
}

/// Returns whether this process is PID 1, or the child of the init process in piecework's image.
fn is_container_command() -> bool {
    let parent = read_proc_file(nix::unistd::getppid().as_raw(), "cmdline").unwrap_or_default();
    nix::unistd::getpid().as_raw() == 1
        || matches!(Vec::from_iter(parent.split('\0'))[..], ["/usr/bin/tini", "-s", "--", program, ..]
            if program.ends_with("/piecework"))
}

fn is_supervisor(pid: i32) -> bool {
    let command_line = read_proc_file(pid, "cmdline").unwrap_or_default();
    matches!(
        Vec::from_iter(command_line.split('\0'))[..],
        [_, piecework_runner::COMMAND, ..] | [_, piecework_runtime::shim::COMMAND, "spawner", ..]
    )
}
