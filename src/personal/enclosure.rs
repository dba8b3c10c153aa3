//! Detects whether this process runs in an item or a Slurm allocation, which kill all their
//! processes when they end.

use piecework_runtime::host::process::read_proc_file;
use procfs::{FromRead, process::Stat};

/// What this process runs in. A server that it started would end with it, and have its resources.
#[derive(Clone, Copy)]
pub(super) enum Enclosure {
    /// An item or a Pod of piecework.
    Item,
    SlurmAllocation,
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
        };
        format!(
            "cannot start a personal server inside {enclosure}, because it would be killed when \
             that ends; do the work here with `piecework run`, or {alternative}"
        )
    }
}

fn is_supervisor(pid: i32) -> bool {
    let command_line = read_proc_file(pid, "cmdline").unwrap_or_default();
    matches!(
        Vec::from_iter(command_line.split('\0'))[..],
        [_, piecework_runner::COMMAND, ..] | [_, piecework_runtime::shim::COMMAND, "spawner", ..]
    )
}
