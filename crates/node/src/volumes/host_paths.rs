//! Whether the filesystems of a Pod's volumes answer: one whose server is gone (NFS, FUSE) keeps every thread that touches it, for ever.
//!
//! In: paths of the machine, before they are prepared. Out: leave to touch them, or a volume that cannot be made yet. Never: a thread of
//! the pool that everybody needs; two threads for one path.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::SetOnce;

use crate::limits::{HOST_PATH_TIMEOUT, UNANSWERED_HOST_PATHS};
use crate::resolve::Unmade;
use crate::resolve::volumes::Preparation;

/// The paths that are being looked at, each with what is set when it has answered. Clones are the same.
#[derive(Clone, Default)]
pub struct HostPaths(Arc<Mutex<BTreeMap<PathBuf, Arc<SetOnce<()>>>>>);

impl HostPaths {
    /// Returns when each path of the machine among these has answered, be it that it does not exist.
    pub async fn answer(&self, preparations: &[(String, Preparation)]) -> Result<(), Unmade> {
        // A simulation: when another thread is done is chance.
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            return Ok(());
        }
        for (volume, preparation) in preparations {
            if let Preparation::HostPath { path, .. } | Preparation::Shared { path, .. } = preparation {
                self.ask(path, |path| drop(path.metadata())).await.map_err(|why| Unmade::set_up(volume, why))?;
            }
        }
        Ok(())
    }

    async fn ask(&self, path: &Path, look: impl FnOnce(&Path) + Send + 'static) -> Result<(), String> {
        let Some(answered) = self.begin(path, look)? else { return Ok(()) };
        match tokio::time::timeout(HOST_PATH_TIMEOUT, answered.wait()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(format!("the filesystem of {} does not answer", path.display())),
        }
    }

    /// None: no thread can be started, which is no reason to keep a Pod waiting.
    fn begin(&self, path: &Path, look: impl FnOnce(&Path) + Send + 'static) -> Result<Option<Arc<SetOnce<()>>>, String> {
        let mut under_way = self.lock();
        if let Some(answered) = under_way.get(path) {
            return Ok(Some(Arc::clone(answered)));
        }
        if under_way.len() >= UNANSWERED_HOST_PATHS {
            return Err(format!("{} is not looked at while {UNANSWERED_HOST_PATHS} other paths do not answer", path.display()));
        }
        let (all, own) = (self.clone(), path.to_owned());
        let work = move || {
            look(&own);
            let answered = all.lock().remove(&own);
            answered.map(|answered| answered.set(()))
        };
        let started = std::thread::Builder::new().name("host-path".into()).spawn(work);
        Ok(started.ok().map(|_| Arc::clone(under_way.entry(path.to_owned()).or_default())))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Arc<SetOnce<()>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::sync::RwLock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_path_that_does_not_answer_takes_one_thread_and_these_are_bounded() {
        static SERVER: RwLock<()> = RwLock::const_new(());
        let (paths, dead) = (HostPaths::default(), Path::new("/dead"));
        let hang = |_: &Path| drop(SERVER.blocking_read());
        let gone = SERVER.write().await;
        assert_eq!(paths.ask(dead, hang).await.unwrap_err(), "the filesystem of /dead does not answer");
        assert!(paths.ask(dead, |_| ()).await.is_err(), "the first look counts");
        paths.begin(Path::new("/well"), |_| ()).unwrap().unwrap().wait().await;
        let answers: Vec<_> = (1..UNANSWERED_HOST_PATHS).map(|number| paths.begin(&dead.join(number.to_string()), hang).unwrap()).collect();
        assert!(paths.ask(Path::new("/well"), |_| ()).await.unwrap_err().contains("other paths do not answer"));
        drop(gone);
        for answered in answers {
            answered.unwrap().wait().await;
        }
        paths.begin(Path::new("/well"), |_| ()).unwrap().unwrap().wait().await;
    }
}
