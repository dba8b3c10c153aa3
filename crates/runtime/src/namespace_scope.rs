//! Work in other namespaces than the process's.
//!
//! In: kinds of namespaces, and work that enters or makes such. Out: its result. Never: a thread that goes on in another namespace than it
//! was in.
//!
//! The calling thread goes and comes back, where it may: a thread of its own costs more than most such work. Without root there is no way
//! back into the machine's network, so there the work gets one, which ends where it is.

use std::{fs::File, io, thread};

use nix::sched::{CloneFlags, setns};

/// Does `work`, which may leave the namespaces of these kinds (`net`, `ipc`, `uts`). It must not start a thread, or have a pool
/// start one: that would stay there. Blocks.
pub(crate) fn make<T: Send>(kinds: &[&str], work: impl FnOnce() -> T + Send) -> io::Result<T> {
    match WayBack::find(kinds) {
        Ok(_way_back) => Ok(work()),
        Err(_) => one_way(work),
    }
}

/// Does `work` in a thread of its own, which ends wherever it has gone. Blocks. Errors: no thread can be started, or it panicked.
pub(crate) fn one_way<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().map_err(|_| io::Error::other("work in another namespace panicked"))
    })
}

/// Taken when it is dropped.
struct WayBack(Vec<File>);

impl WayBack {
    fn find(kinds: &[&str]) -> io::Result<Self> {
        let own = |kind: &&str| {
            let namespace = File::open(format!("/proc/thread-self/ns/{kind}"))?;
            // Who may enter it from inside may from elsewhere.
            setns(&namespace, CloneFlags::empty())?;
            Ok(namespace)
        };
        kinds.iter().map(own).collect::<io::Result<_>>().map(WayBack)
    }
}

impl Drop for WayBack {
    fn drop(&mut self) {
        if let Err(error) = self.0.iter().try_for_each(|namespace| setns(namespace, CloneFlags::empty())) {
            // Only a kernel without memory refuses. The thread would do the server's work in a Pod's network; containers outlive this end.
            // Not by way of the log, whose queue ends with the process.
            eprintln!("piecework: a thread cannot return to the server's namespaces: {error}");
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
    fn the_caller_is_where_it_was_whatever_the_work_does() {
        let place = || ["net", "uts"].map(|kind| std::fs::read_link(format!("/proc/thread-self/ns/{kind}")).unwrap());
        let leave = || nix::sched::unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS).map(|()| place()).unwrap();
        let home = place();
        // A kind that does not exist has no way back.
        for kinds in [&["net", "uts"][..], &["net", "uts", "other"]] {
            assert_ne!(make(kinds, leave).unwrap(), home);
            assert_eq!(place(), home, "{kinds:?}");
            let failed = std::panic::catch_unwind(|| make::<()>(kinds, || panic!("{:?}", leave())).unwrap());
            assert!(failed.is_err());
            assert_eq!(place(), home, "{kinds:?}");
        }
    }
}
