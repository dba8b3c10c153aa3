//! Checks that the filesystems of host path volumes respond before they are used.
//!
//! A dead NFS or FUSE server blocks every thread that touches it, so each path is probed on one
//! dedicated thread instead of the shared blocking pool.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::SetOnce,
};

use crate::{
    limits::{HOST_PATH_TIMEOUT, MAX_PENDING_HOST_PATHS},
    resolve::{ResolveError, volumes::VolumePreparation},
};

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
                self.check_path(path, |path| drop(path.metadata()))
                    .await
                    .map_err(|reason| ResolveError::set_up(volume, reason))?;
            }
        }
        Ok(())
    }

    async fn check_path(
        &self,
        path: &Path,
        probe: impl FnOnce(&Path) + Send + 'static,
    ) -> Result<(), String> {
        let Some(done) = self.start_probe(path, probe)? else { return Ok(()) };
        match tokio::time::timeout(HOST_PATH_TIMEOUT, done.wait()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(format!("the filesystem of {} is not responding", path.display())),
        }
    }

    /// Starts or joins a probe. Returns `None` if no thread can be spawned, which should not block
    /// the Pod.
    fn start_probe(
        &self,
        path: &Path,
        probe: impl FnOnce(&Path) + Send + 'static,
    ) -> Result<Option<Arc<SetOnce<()>>>, String> {
        let mut pending = self.0.lock();
        if let Some(done) = pending.get(path) {
            return Ok(Some(Arc::clone(done)));
        }
        if pending.len() >= MAX_PENDING_HOST_PATHS {
            return Err(format!(
                "cannot check {} while {MAX_PENDING_HOST_PATHS} other paths are not responding",
                path.display()
            ));
        }
        let (shared, owned_path) = (self.clone(), path.to_owned());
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
    use tokio::sync::RwLock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_paths_use_one_thread_each_up_to_limit() {
        static SERVER: RwLock<()> = RwLock::const_new(());
        let (paths, dead) = (HostPathChecker::default(), Path::new("/dead"));
        let hang = |_: &Path| drop(SERVER.blocking_read());
        let outage = SERVER.write().await;
        assert_eq!(
            paths.check_path(dead, hang).await.unwrap_err(),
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
                .contains("other paths are not responding")
        );
        drop(outage);
        for done in probes {
            done.unwrap().wait().await;
        }
        paths.start_probe(Path::new("/well"), |_| ()).unwrap().unwrap().wait().await;
    }
}
