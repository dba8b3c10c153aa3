//! Reads the CDI spec directories.

use std::{
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
};

use piecework_cdi::{Inventory, SpecError, SpecFile};

use crate::limits::MAX_CDI_SPEC_BYTES;

/// The contents of the spec directories at one time.
#[derive(Default, PartialEq)]
pub struct SpecSnapshot {
    files: Vec<SpecFile>,
    errors: Vec<String>,
}

impl SpecSnapshot {
    /// Reads `directories`, which are in order of rising priority and need not exist. Blocks.
    pub fn read(directories: &[PathBuf]) -> Self {
        let mut snapshot = Self::default();
        for (priority, directory) in directories.iter().enumerate() {
            match list_files(directory) {
                Ok(paths) => paths.into_iter().for_each(|path| snapshot.add_file(path, priority)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => snapshot
                    .errors
                    .push(format!("skipped CDI spec directory {}: {error}", directory.display())),
            }
        }
        snapshot
    }

    fn add_file(&mut self, path: PathBuf, priority: usize) {
        let text = match path.extension().and_then(OsStr::to_str) {
            Some("json" | "yaml") => read_file(&path),
            // Other runtimes would not find its devices.
            Some("yml") => Err(io::Error::other("the name must end in .yaml or .json")),
            _ => return,
        };
        match text {
            Ok(text) => self.files.push(SpecFile { path, priority, text }),
            Err(error) => {
                self.errors.push(SpecError::Invalid { path, reason: error.to_string() }.to_string())
            }
        }
    }

    /// Returns whether any spec file was read.
    pub fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns the devices, and a message for everything that was skipped.
    pub fn parse(&self) -> (Inventory, Vec<String>) {
        let (inventory, errors) = Inventory::build(&self.files);
        let messages = errors.iter().map(SpecError::to_string);
        (inventory, self.errors.iter().cloned().chain(messages).collect())
    }
}

/// Stops offering the devices that lack a node on the host, and returns a message for each. Blocks.
pub fn withdraw_missing(inventory: &mut Inventory) -> Vec<String> {
    let mut missing = Vec::new();
    for device in inventory.iter_devices().filter(|device| device.is_offered) {
        let path = device.list_host_nodes().find(|path| matches!(path.try_exists(), Ok(false)));
        missing.extend(path.map(|path| (device.id.name.clone(), path.to_owned())));
    }
    let withdraw = |(name, path): (String, PathBuf)| {
        inventory.withdraw(&name);
        format!("device {name} is not offered while {} is missing", path.display())
    };
    missing.into_iter().map(withdraw).collect()
}

fn list_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = entries.collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn read_file(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > MAX_CDI_SPEC_BYTES {
        return Err(io::Error::other(format!("larger than {MAX_CDI_SPEC_BYTES} bytes")));
    }
    fs::read_to_string(path)
}
