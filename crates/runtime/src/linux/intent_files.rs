//! The one thing of a container that is on the disk before it runs: that it may have run.
//!
//! In: intents. Out: a durable file for each; those of earlier boots. Never: an intent in a file that waits for the next container.
//!
//! Emptied files serve again: an ext4 without a journal looks at every file that was deleted lately whenever it makes one, also for a log.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use super::{
    containers::names,
    process,
    records::{self, Intent},
};
use crate::{Error, error::Context as _};

/// Empty files that wait for an intent; more are deleted.
const MAX_SPARES: usize = 32;

/// The directory of one runtime.
#[derive(Debug)]
pub struct IntentFiles {
    directory: PathBuf,
    spares: Mutex<Spares>,
}

#[derive(Debug, Default)]
struct Spares {
    files: Vec<PathBuf>,
    named: u64,
}

impl IntentFiles {
    pub fn new(directory: PathBuf) -> Self {
        IntentFiles { directory, spares: Mutex::default() }
    }

    fn spares(&self) -> MutexGuard<'_, Spares> {
        self.spares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn file(&self, id: &str) -> PathBuf {
        self.directory.join(format!("{id}.json"))
    }

    /// Intents of earlier boots. Unreadable ones were never durable and go, as do the spares of an earlier process.
    pub fn lost(&self) -> Result<Vec<Intent>, Error> {
        let mut lost = Vec::new();
        for name in names(&self.directory)? {
            let file = self.directory.join(&name);
            match records::read::<Intent>(&file).context(|| format!("read {}", file.display()))? {
                // A crash of the machine may have kept a file's new name with its old content.
                Some(intent) if file == self.file(&intent.spec.id) => lost.extend((intent.boot != process::boot_id()).then_some(intent)),
                _ => fs::remove_file(&file).context(|| format!("delete {}", file.display()))?,
            }
        }
        Ok(lost)
    }

    /// When this returns a crash of the machine does not make anybody start this container again.
    pub fn make_durable(&self, intent: &Intent) -> Result<(), Error> {
        let path = self.file(&intent.spec.id);
        let step = || format!("write {}", path.display());
        let text = serde_json::to_vec(intent).map_err(io::Error::other).context(step)?;
        let spare = self.spares().files.pop();
        let mut file = match spare.filter(|spare| fs::rename(spare, &path).is_ok()) {
            Some(_) => OpenOptions::new().write(true).open(&path),
            None => File::create(&path),
        }
        .context(step)?;
        file.write_all(&text).and_then(|()| file.sync_all()).context(step)?;
        records::sync_directory(&path).context(step)
    }

    /// Nothing says any more that this container may have run.
    pub fn forget(&self, id: &str) -> Result<(), Error> {
        let path = self.file(id);
        let spare = {
            let mut spares = self.spares();
            spares.named += 1;
            (spares.files.len() < MAX_SPARES).then(|| self.directory.join(format!("{}.spare", spares.named)))
        };
        if let Some(spare) = spare.filter(|spare| nix::unistd::truncate(&path, 0).is_ok() && fs::rename(&path, spare).is_ok()) {
            self.spares().files.push(spare);
            return Ok(());
        }
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(|| format!("delete {}", path.display())),
            _ => Ok(()),
        }
    }

    /// What cannot be deleted goes at the next start.
    pub fn discard_spares(&self) {
        for spare in std::mem::take(&mut self.spares().files) {
            let _ = fs::remove_file(spare);
        }
    }
}
