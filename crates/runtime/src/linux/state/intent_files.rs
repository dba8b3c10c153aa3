//! The one thing of a container that is on the disk before it runs: that it may have run.
//!
//! In: intents. Out: a durable file for each; those of earlier boots. Never: an intent in a file that waits for the next container.
//!
//! A file keeps its name and its blocks, and the next container writes over it: so there is one sync, and nothing for the filesystem's
//! journal, whose commits wait for what others have written.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use super::{
    checksum,
    records::{self, Intent},
};
use crate::{
    Error,
    error::Context as _,
    linux::{containers::names, process},
};

/// Blank files that wait for an intent; more are deleted.
const MAX_SPARES: usize = 32;
/// Files are filled up to a multiple of this, so that the next intent seldom makes one longer.
const BLOCK_BYTES: usize = 4096;
/// A longer file is deleted: all of it would be written for each small intent.
const MAX_SPARE_BYTES: usize = 4 * BLOCK_BYTES;

/// The directory of one runtime.
#[derive(Debug)]
pub struct IntentFiles {
    directory: PathBuf,
    files: Mutex<Files>,
}

#[derive(Debug, Default)]
struct Files {
    /// By the container's id.
    used: BTreeMap<String, IntentFile>,
    spares: Vec<IntentFile>,
    numbered: u64,
}

#[derive(Debug, Clone)]
struct IntentFile {
    path: PathBuf,
    /// Its length, once this process has made that and its name durable.
    synced_bytes: Option<usize>,
}

impl IntentFiles {
    pub fn new(directory: PathBuf) -> Self {
        IntentFiles { directory, files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over the files of an earlier process. Out: the intents of earlier boots. Torn ones were never durable, or forgotten, and go
    /// with the spares.
    pub fn adopt(&self) -> Result<Vec<Intent>, Error> {
        let (mut lost, mut files) = (Vec::new(), self.files());
        for name in names(&self.directory)? {
            let path = self.directory.join(&name);
            match fs::read(&path).and_then(|content| intent_of(&name, &content)).context(|| format!("read {}", path.display()))? {
                // Forgetting is not synced, so after a crash of the machine an id that was used again may be there twice.
                Some(intent) if !files.used.contains_key(&intent.spec.id) => {
                    files.used.insert(intent.spec.id.clone(), IntentFile { path, synced_bytes: None });
                    lost.extend((intent.boot != process::boot_id()).then_some(intent));
                }
                _ => fs::remove_file(&path).context(|| format!("delete {}", path.display()))?,
            }
        }
        Ok(lost)
    }

    /// When this returns a crash of the machine does not make anybody start this container again.
    pub fn make_durable(&self, intent: &Intent) -> Result<(), Error> {
        let step = || format!("write to {}", self.directory.display());
        let content = checksum::wrap(serde_json::to_vec(intent).map_err(io::Error::other).context(step)?);
        let known = {
            let mut files = self.files();
            files.used.remove(&intent.spec.id).or_else(|| files.spares.pop())
        };
        let mut file = known.filter(|file| file.path.exists()).map_or_else(|| self.create(), Ok).context(step)?;
        let written = file.write_durably(content);
        // Also after an error: some of it may be there.
        self.files().used.insert(intent.spec.id.clone(), file);
        written.context(step)
    }

    fn create(&self) -> io::Result<IntentFile> {
        loop {
            let path = {
                let mut files = self.files();
                files.numbered += 1;
                self.directory.join(files.numbered.to_string())
            };
            match File::create_new(&path) {
                // Of an earlier process.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => return created.map(|_| IntentFile { path, synced_bytes: None }),
            }
        }
    }

    /// Nothing says any more that this container may have run, or what was in its environment.
    pub fn forget(&self, id: &str) -> Result<(), Error> {
        let Some(file) = self.files().used.remove(id) else { return Ok(()) };
        let spare_bytes = file.synced_bytes.filter(|bytes| *bytes <= MAX_SPARE_BYTES && self.files().spares.len() < MAX_SPARES);
        if spare_bytes.is_some_and(|bytes| file.write_over(Vec::new(), bytes).is_ok()) {
            self.files().spares.push(file);
            return Ok(());
        }
        match fs::remove_file(&file.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                // For the next try.
                self.files().used.insert(id.to_owned(), file.clone());
                Err(error).context(|| format!("delete {}", file.path.display()))
            }
            _ => Ok(()),
        }
    }

    /// What cannot be deleted goes at the next start.
    pub fn discard_spares(&self) {
        let spares = std::mem::take(&mut self.files().spares);
        for spare in spares {
            let _ = fs::remove_file(spare.path);
        }
    }
}

impl IntentFile {
    fn write_over(&self, mut content: Vec<u8>, bytes: usize) -> io::Result<File> {
        content.resize(bytes, b' ');
        let mut file = OpenOptions::new().write(true).open(&self.path)?;
        file.write_all(&content).map(|()| file)
    }

    fn write_durably(&mut self, content: Vec<u8>) -> io::Result<()> {
        let before = self.synced_bytes.take();
        let bytes = content.len().next_multiple_of(BLOCK_BYTES).max(before.unwrap_or(0));
        let file = self.write_over(content, bytes)?;
        if before.is_some() {
            file.sync_data()?;
        } else {
            file.set_len(bytes as u64)?;
            file.sync_all()?;
            records::sync_directory(&self.path)?;
        }
        self.synced_bytes = Some(bytes);
        Ok(())
    }
}

/// None: the file is blank or torn.
fn intent_of(name: &str, content: &[u8]) -> io::Result<Option<Intent>> {
    if let Some(text) = checksum::whole(content) {
        return Ok(Some(serde_json::from_slice(text)?));
    }
    // Earlier versions wrote no checksum, and named the file after the container.
    Ok(serde_json::from_slice::<Intent>(content).ok().filter(|intent| name.strip_suffix(".json") == Some(&intent.spec.id)))
}
