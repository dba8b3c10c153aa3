//! Durable start intents, which record that a container may have run.
//!
//! This is the only disk write before a start. Files are blanked and reused in place, so a start
//! costs one `fdatasync` and no journal commit, which would wait for unrelated writes.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
};

use parking_lot::Mutex;
use piecework_fs::Durability;

use super::{
    checksum,
    records::{self, StartIntent, list_names},
};
use crate::{Error, error::Context as _};

/// Maximum number of blank files kept for reuse.
const MAX_POOLED_FILES: usize = 32;
/// Files are padded to a multiple of this, so that reuse rarely changes their size.
const BLOCK_BYTES: usize = 4096;
/// Larger files are not reused, because every intent would have to overwrite them in full.
const MAX_POOLED_BYTES: usize = 4 * BLOCK_BYTES;

/// A runtime's directory of intent files.
#[derive(Debug)]
pub struct IntentFiles {
    directory: PathBuf,
    pub(super) durability: Durability,
    files: Mutex<IntentFileTable>,
}

#[derive(Debug, Default)]
struct IntentFileTable {
    /// Files in use, by container ID.
    used: BTreeMap<String, IntentFile>,
    pool: Vec<IntentFile>,
    last_number: u64,
}

#[derive(Debug, Clone)]
struct IntentFile {
    path: PathBuf,
    /// The file's length, once this process has synced its metadata and directory entry.
    synced_bytes: Option<usize>,
}

impl IntentFiles {
    /// Creates a handle without reading `directory`. Intents may be unsynced only if no agent
    /// starts containers from this runtime after a reboot.
    pub fn new(directory: PathBuf, durability: Durability) -> Self {
        IntentFiles { directory, durability, files: Mutex::default() }
    }

    /// Adopts the files of a previous run and returns the intents from earlier boots.
    ///
    /// Blank and torn files are deleted. A torn intent either never became durable or was being
    /// removed.
    pub fn adopt(&self) -> Result<Vec<StartIntent>, Error> {
        let mut lost = Vec::new();
        let mut files = self.files.lock();
        for name in list_names(&self.directory)? {
            let path = self.directory.join(&name);
            match fs::read(&path)
                .and_then(|content| parse_intent(&content))
                .context(|| format!("read {}", path.display()))?
            {
                // Removal is not synced, so a reused ID can appear twice after a host crash.
                Some(intent) if !files.used.contains_key(&intent.spec.id) => {
                    files
                        .used
                        .insert(intent.spec.id.clone(), IntentFile { path, synced_bytes: None });
                    lost.extend(intent.predates_boot().then_some(intent));
                }
                _ => fs::remove_file(&path).context(|| format!("delete {}", path.display()))?,
            }
        }
        Ok(lost)
    }

    /// Writes and syncs an intent, so that the container is not started again after a host crash.
    pub fn make_durable(&self, intent: &StartIntent) -> Result<(), Error> {
        let step = || format!("write to {}", self.directory.display());
        // After a reboot, this copy only shows what may have run. Variables can hold secrets.
        let intent = &mut intent.clone();
        intent.spec.env.clear();
        intent.spec.host.iter_mut().for_each(|host| host.binary_env.clear());
        let content =
            checksum::wrap(serde_json::to_vec(intent).map_err(io::Error::other).context(step)?);
        let existing = {
            let mut files = self.files.lock();
            files.used.remove(&intent.spec.id).or_else(|| files.pool.pop())
        };
        let mut file = existing
            .filter(|file| file.path.exists())
            .map_or_else(|| self.create(), Ok)
            .context(step)?;
        let result = file.write(content, self.durability);
        // Track the file even on error, since it may be partly written.
        self.files.lock().used.insert(intent.spec.id.clone(), file);
        result.context(step)
    }

    fn create(&self) -> io::Result<IntentFile> {
        loop {
            let path = {
                let mut files = self.files.lock();
                files.last_number += 1;
                self.directory.join(files.last_number.to_string())
            };
            match File::create_new(&path) {
                // Left by a previous run.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                created => return created.map(|_| IntentFile { path, synced_bytes: None }),
            }
        }
    }

    /// Erases a container's intent, including its environment.
    ///
    /// # Errors
    ///
    /// Fails if the file can be neither blanked nor deleted.
    pub fn remove(&self, id: &str) -> Result<(), Error> {
        let Some(file) = self.files.lock().used.remove(id) else { return Ok(()) };
        let pooled_bytes = file.synced_bytes.filter(|bytes| {
            *bytes <= MAX_POOLED_BYTES && self.files.lock().pool.len() < MAX_POOLED_FILES
        });
        if pooled_bytes.is_some_and(|bytes| file.overwrite(Vec::new(), bytes).is_ok()) {
            self.files.lock().pool.push(file);
            return Ok(());
        }
        match fs::remove_file(&file.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                // Keep it for a retry.
                self.files.lock().used.insert(id.to_owned(), file.clone());
                Err(error).context(|| format!("delete {}", file.path.display()))
            }
            _ => Ok(()),
        }
    }

    /// Deletes the blank files. Any that remain are deleted at the next start.
    pub fn discard_pooled(&self) {
        let pool = std::mem::take(&mut self.files.lock().pool);
        for file in pool {
            let _ = fs::remove_file(file.path);
        }
    }
}

impl IntentFile {
    fn overwrite(&self, mut content: Vec<u8>, bytes: usize) -> io::Result<File> {
        content.resize(bytes, b' ');
        let mut file = OpenOptions::new().write(true).open(&self.path)?;
        file.write_all(&content).map(|()| file)
    }

    fn write(&mut self, content: Vec<u8>, durability: Durability) -> io::Result<()> {
        let before = self.synced_bytes.take();
        let bytes = content.len().next_multiple_of(BLOCK_BYTES).max(before.unwrap_or(0));
        let file = self.overwrite(content, bytes)?;
        if before.is_none() {
            file.set_len(bytes as u64)?;
        }
        match durability {
            Durability::Unsynced => {}
            Durability::Synced if before.is_some() => file.sync_data()?,
            Durability::Synced => {
                file.sync_all()?;
                records::sync_directory(&self.path)?;
            }
        }
        self.synced_bytes = Some(bytes);
        Ok(())
    }
}

/// Returns `None` if the file is blank or torn.
fn parse_intent(content: &[u8]) -> io::Result<Option<StartIntent>> {
    Ok(checksum::verify(content).map(serde_json::from_slice).transpose()?)
}
