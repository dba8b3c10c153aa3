//! Checks that the filesystems of host path volumes respond before they are used.
//!
//! A dead NFS or FUSE server blocks every thread that touches it, so each path is probed on one
//! dedicated thread instead of the shared blocking pool.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use piecework_runtime::account::PodAccount;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Semaphore, SetOnce, oneshot},
};

use super::setup;
use crate::{
    host::disk,
    limits::{HOST_PATH_TIMEOUT, MAX_PENDING_HOST_PATHS, MAX_THREADS_PER_ACCOUNT},
    resolve::{ResolveError, volumes::VolumePreparation},
};

/// Why a host path is not known to respond.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("the filesystem of {} is not responding", .0.display())]
    Unresponsive(PathBuf),
    #[error(
        "cannot check {} while {MAX_PENDING_HOST_PATHS} other paths are not responding",
        .0.display()
    )]
    TooManyPending(PathBuf),
    #[error(transparent)]
    Thread(#[from] io::Error),
}

/// Runs blocking `work` on a Pod's volumes. A member can make any access hang, also after a probe,
/// so each account has threads of its own.
pub async fn run_blocking<T: Send + 'static>(
    account: Option<&PodAccount>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    static THREADS: Mutex<BTreeMap<u32, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());
    let Some(account) = account else { return disk::run_blocking(work).await };
    let create = || Arc::new(Semaphore::new(MAX_THREADS_PER_ACCOUNT));
    let threads = Arc::clone(THREADS.lock().entry(account.uid).or_insert_with(create));
    let permit = threads.acquire_owned().await;
    let (sender, result) = oneshot::channel();
    let run = move || {
        let _permit = permit;
        let _ = sender.send(work());
    };
    let spawned = std::thread::Builder::new().name("host-path".into()).spawn(run);
    spawned.map_err(|error| io::Error::other(format!("failed to start a thread: {error}")))?;
    result.await.map_err(|_| io::Error::other("a thread for volumes has panicked"))
}

async fn check_as_account(path: &Path, account: &PodAccount) -> Result<(), ProbeError> {
    let owned_path = path.to_owned();
    let owner = account.clone();
    let probe = move || drop(setup::read_file_type(&owned_path, Some(&owner)));
    let result = tokio::time::timeout(HOST_PATH_TIMEOUT, run_blocking(Some(account), probe)).await;
    Ok(result.map_err(|_| ProbeError::Unresponsive(path.to_owned()))??)
}

/// In-flight probes by path, each with its completion signal. Clones share state.
#[derive(Clone, Default)]
pub struct HostPathChecker(Arc<Mutex<BTreeMap<PathBuf, Arc<SetOnce<()>>>>>);

impl HostPathChecker {
    /// Waits until `stat` has returned for each host path in `preparations`, even with an error.
    ///
    /// # Errors
    ///
    /// Fails if a path does not respond within `HOST_PATH_TIMEOUT` or too many probes are pending.
    pub async fn check_responsive(
        &self,
        preparations: &[(String, VolumePreparation)],
        account: Option<&PodAccount>,
    ) -> Result<(), ResolveError> {
        // Skip this in simulations, where other threads would be nondeterministic.
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return Ok(());
        }
        for (volume, preparation) in preparations {
            if let VolumePreparation::HostPath { path, .. }
            | VolumePreparation::Nfs { path, .. }
            | VolumePreparation::Shared { path, .. } = preparation
            {
                let is_host_path = matches!(preparation, VolumePreparation::HostPath { .. });
                let result = match account.filter(|_| is_host_path) {
                    Some(account) => check_as_account(path, account).await,
                    None => self.check_path(path, |path| drop(path.metadata())).await,
                };
                result.map_err(|reason| ResolveError::set_up(volume, reason))?;
            }
        }
        Ok(())
    }

    async fn check_path(
        &self,
        path: &Path,
        probe: impl FnOnce(&Path) + Send + 'static,
    ) -> Result<(), ProbeError> {
        let Some(done) = self.start_probe(path, probe)? else { return Ok(()) };
        match tokio::time::timeout(HOST_PATH_TIMEOUT, done.wait()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(ProbeError::Unresponsive(path.to_owned())),
        }
    }

    /// Starts or joins a probe. Returns `None` if no thread can be spawned, which should not block
    /// the Pod.
    fn start_probe(
        &self,
        path: &Path,
        probe: impl FnOnce(&Path) + Send + 'static,
    ) -> Result<Option<Arc<SetOnce<()>>>, ProbeError> {
        let mut pending = self.0.lock();
        if let Some(done) = pending.get(path) {
            return Ok(Some(Arc::clone(done)));
        }
        if pending.len() >= MAX_PENDING_HOST_PATHS {
            return Err(ProbeError::TooManyPending(path.to_owned()));
        }
        let shared = self.clone();
        let owned_path = path.to_owned();
        let work = move || {
            probe(&owned_path);
            let done = shared.0.lock().remove(&owned_path);
            done.map(|done| done.set(()))
        };
        let started = std::thread::Builder::new().name("host-path".into()).spawn(work);
        Ok(started.ok().map(|_| Arc::clone(pending.entry(path.to_owned()).or_default())))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::FutureExt;
    use tokio::sync::RwLock;

    use super::*;

    #[tokio::test]
    async fn hung_account_has_bounded_threads_and_blocks_no_other() {
        static SERVER: RwLock<()> = RwLock::const_new(());
        let [alice, bob] = [1, 2].map(|uid| PodAccount { uid, gid: uid, ..PodAccount::default() });
        let outage = SERVER.write().await;
        let threads = Arc::new(());
        for _ in 0..2 * MAX_THREADS_PER_ACCOUNT {
            let held = Arc::clone(&threads);
            let hang = move || drop((SERVER.blocking_read(), held));
            assert!(run_blocking(Some(&bob), hang).now_or_never().is_none());
        }
        assert_eq!(Arc::strong_count(&threads) - 1, MAX_THREADS_PER_ACCOUNT);
        run_blocking(Some(&alice), || ()).await.unwrap();
        drop(outage);
    }

    #[tokio::test(start_paused = true)]
    async fn hung_paths_use_one_thread_each_up_to_limit() {
        static SERVER: RwLock<()> = RwLock::const_new(());
        let paths = HostPathChecker::default();
        let dead = Path::new("/dead");
        let hang = |_: &Path| drop(SERVER.blocking_read());
        let outage = SERVER.write().await;
        assert_eq!(
            paths.check_path(dead, hang).await.unwrap_err().to_string(),
            "the filesystem of /dead is not responding"
        );
        assert!(paths.check_path(dead, |_| ()).await.is_err(), "joins the pending probe");
        paths.start_probe(Path::new("/well"), |_| ()).unwrap().unwrap().wait().await;
        let probes: Vec<_> = (1..MAX_PENDING_HOST_PATHS)
            .map(|number| paths.start_probe(&dead.join(number.to_string()), hang).unwrap())
            .collect();
        assert!(
            paths
                .check_path(Path::new("/well"), |_| ())
                .await
                .unwrap_err()
                .to_string()
                .contains("other paths are not responding")
        );
        drop(outage);
        for done in probes {
            done.unwrap().wait().await;
        }
        paths.start_probe(Path::new("/well"), |_| ()).unwrap().unwrap().wait().await;
    }
}
