//! Runs code that switches namespaces without affecting later work on the thread.
//!
//! The calling thread switches and then restores its namespaces, since spawning a thread usually
//! costs more than the work. In rootless mode it could not rejoin the host's network, so a
//! temporary thread is used.

use std::{fs::File, io, thread};

use nix::sched::{CloneFlags, setns};

/// Runs `work`, which may switch the namespaces in `kinds` (`net`, `ipc`, `uts`). Blocking.
///
/// `work` must not spawn threads, even through a pool, because they would keep those namespaces.
pub(crate) fn run<T: Send>(kinds: &[&str], work: impl FnOnce() -> T + Send) -> io::Result<T> {
    match NamespaceGuard::new(kinds) {
        Ok(_guard) => Ok(work()),
        Err(_) => run_in_thread(work),
    }
}

/// Runs `work` on a temporary thread and blocks until it finishes. Fails if the thread cannot be
/// spawned or panics.
pub(crate) fn run_in_thread<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().map_err(|_| io::Error::other("work in another namespace panicked"))
    })
}

/// Restores the thread's namespaces on drop.
struct NamespaceGuard(Vec<File>);

impl NamespaceGuard {
    fn new(kinds: &[&str]) -> io::Result<Self> {
        let open = |kind: &&str| {
            let namespace = File::open(format!("/proc/thread-self/ns/{kind}"))?;
            // If rejoining is permitted now, it will be later too.
            setns(&namespace, CloneFlags::empty())?;
            Ok(namespace)
        };
        kinds.iter().map(open).collect::<io::Result<_>>().map(NamespaceGuard)
    }
}

impl Drop for NamespaceGuard {
    fn drop(&mut self) {
        if let Err(error) =
            self.0.iter().try_for_each(|namespace| setns(namespace, CloneFlags::empty()))
        {
            // This fails only with `ENOMEM`. Abort rather than run server code in a Pod's network;
            // containers survive that. Bypass the logger, whose queue would be lost.
            eprintln!("piecework: failed to restore a thread's namespaces: {error}");
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn restores_namespaces_even_on_panic() {
        let current = || {
            ["net", "uts"]
                .map(|kind| std::fs::read_link(format!("/proc/thread-self/ns/{kind}")).unwrap())
        };
        let leave = || {
            nix::sched::unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS)
                .map(|()| current())
                .unwrap()
        };
        let original = current();
        // An unknown kind forces the temporary thread.
        for kinds in [&["net", "uts"][..], &["net", "uts", "other"]] {
            assert_ne!(run(kinds, leave).unwrap(), original);
            assert_eq!(current(), original, "{kinds:?}");
            let failed =
                std::panic::catch_unwind(|| run::<()>(kinds, || panic!("{:?}", leave())).unwrap());
            assert!(failed.is_err());
            assert_eq!(current(), original, "{kinds:?}");
        }
    }
}
