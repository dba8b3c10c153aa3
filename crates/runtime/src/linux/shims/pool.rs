//! Shims whose container has ended, and that wait for another one: a new process costs more than a short container's mounts, because it has
//! to fetch or copy every page that it touches, and give them all back.
//!
//! In: the sockets of shims that say that they are free. Out: one of them for a container. Never: a shim that waits for long, or after this
//! process: it ends when its socket is closed; a shim that has seen other Pods' variables, for a container that could look into its child.
//!
//! On the socket the shim says `NEWS` and `FREE`; after `FREE` the agent names a container's directory, followed by a zero.

use std::{
    ffi::OsString,
    io::{BufRead, BufReader, Read, Write},
    net::Shutdown,
    os::{
        fd::AsFd,
        unix::{
            ffi::{OsStrExt, OsStringExt},
            net::UnixStream,
        },
    },
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::linux::process;

/// The shim has written a record.
pub const NEWS: u8 = b'\n';
/// The shim has nothing more to do for its container.
pub const FREE: u8 = b'f';

/// How long a shim is kept that no container takes.
const IDLE: Duration = Duration::from_secs(2);
/// Shims that wait for a container; more end.
const MAX_IDLE: usize = 32;
/// How long a shim that was dismissed is waited for, in milliseconds.
const DISMISSAL_WAIT_MS: u16 = 1000;

/// Those of one runtime.
#[derive(Default)]
pub struct IdleShims(Mutex<State>);

#[derive(Default)]
struct State {
    /// And since when.
    waiting: Vec<(Instant, UnixStream)>,
    /// No container has come since `dismiss`: one that is heard only now is not kept.
    dismissed: bool,
}

impl IdleShims {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps one for a while. On a thread of the async runtime.
    pub fn keep(self: &Arc<Self>, shim: UnixStream) {
        let mut state = self.state();
        if state.dismissed || state.waiting.len() >= MAX_IDLE {
            return;
        }
        state.waiting.push((Instant::now(), shim));
        let shims = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(IDLE).await;
            if let Some(shims) = shims.upgrade() {
                shims.state().waiting.retain(|(since, _)| since.elapsed() < IDLE);
            }
        });
    }

    /// Gives the container of this directory to one of them, if there is one; the socket on which it reports.
    pub fn employ(&self, directory: &Path) -> Option<UnixStream> {
        self.state().dismissed = false;
        let request = [directory.as_os_str().as_bytes(), &[0]].concat();
        // One that was killed meanwhile takes nothing.
        std::iter::from_fn(|| self.state().waiting.pop()).find_map(|(_, mut shim)| shim.write_all(&request).ok().map(|()| shim))
    }

    /// Returns when all have ended. Blocks.
    pub fn dismiss(&self) {
        let shims = std::mem::replace(&mut *self.state(), State { waiting: Vec::new(), dismissed: true }).waiting;
        for (_, shim) in &shims {
            let _ = shim.shutdown(Shutdown::Write);
        }
        for (_, shim) in &shims {
            let _ = process::wait_ended(shim.as_fd(), DISMISSAL_WAIT_MS);
        }
    }
}

/// For a shim that has said `FREE`. `None`: it is not needed any more.
pub fn next_container(agent: impl Read) -> Option<PathBuf> {
    let mut request = Vec::new();
    BufReader::new(agent).read_until(0, &mut request).ok()?;
    (request.pop()? == 0).then(|| OsString::from_vec(request).into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_shim_gets_the_next_container_or_ends() {
        let shims = Arc::new(IdleShims::default());
        let [unneeded, needed, killed] = [(); 3].map(|()| {
            let (ours, theirs) = UnixStream::pair().unwrap();
            shims.keep(ours);
            theirs
        });
        killed.shutdown(Shutdown::Both).unwrap();
        assert!(shims.employ(Path::new("/a/b")).is_some());
        assert_eq!(next_container(&needed), Some("/a/b".into()));
        tokio::time::sleep(IDLE * 2).await;
        assert_eq!(next_container(&unneeded), None);
        assert!(shims.employ(Path::new("/a/c")).is_none());
        assert_eq!(next_container(&b"/cut/of"[..]), None);
    }
}
