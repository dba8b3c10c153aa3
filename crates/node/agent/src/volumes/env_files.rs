//! Reads the variables that `env[].valueFrom.fileKeyRef` selects from `emptyDir` volumes.
//!
//! Containers write these files, so paths cannot leave the volume, only regular files are opened,
//! and errors never quote the content.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs::File,
    io::{self, Read},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{Container, FileKeySelector};
use piecework_api::InvalidValue;
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};

use crate::{
    host::disk,
    limits::MAX_ARGUMENTS_BYTES,
    resolve::{ConfigError, sources::FileKey},
};

/// Returns the value of every `fileKeyRef` of the container whose file and key exist. `volumes` is
/// the directory that holds the Pod's `emptyDir` volumes.
///
/// # Errors
///
/// Fails if a file is unreadable, malformed or too large.
pub async fn read_values(
    container: &Container,
    volumes: PathBuf,
) -> Result<BTreeMap<FileKey, String>, ConfigError> {
    let variables = container.env.iter().flatten();
    let selectors: Vec<FileKeySelector> = variables
        .filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.clone())
        .collect();
    if selectors.is_empty() {
        return Ok(BTreeMap::new());
    }
    let read = disk::run_blocking(move || read_selected(&selectors, &volumes));
    read.await.map_err(|error| ConfigError(error.to_string()))?
}

fn read_selected(
    selectors: &[FileKeySelector],
    volumes: &Path,
) -> Result<BTreeMap<FileKey, String>, ConfigError> {
    let mut files: BTreeMap<(&str, &str), Vec<&FileKeySelector>> = BTreeMap::new();
    for selector in selectors {
        files.entry((&selector.volume_name, &selector.path)).or_default().push(selector);
    }
    let mut values = BTreeMap::new();
    let mut budget = MAX_ARGUMENTS_BYTES;
    for ((volume, path), selectors) in files {
        let describe = |reason: &dyn Display| {
            ConfigError(format!("failed to read env file {path:?} of volume {volume:?}: {reason}"))
        };
        let bytes = match read_beneath(&volumes.join(volume), path, budget) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result.map_err(|error| describe(&error))?,
        };
        budget -= bytes.len();
        let text = str::from_utf8(&bytes).map_err(|_| describe(&"it is not valid UTF-8"))?;
        let mut variables = parse(text).map_err(|error| describe(&error))?;
        for selector in selectors {
            values.extend(
                variables
                    .remove(selector.key.as_str())
                    .map(|value| (FileKey::from(selector), value.to_owned())),
            );
        }
    }
    Ok(values)
}

fn read_beneath(volume: &Path, path: &str, max_bytes: usize) -> io::Result<Vec<u8>> {
    // O_PATH, because opening a FIFO would block and opening a device has side effects.
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let volume = open(volume, flags, Mode::empty())?;
    let handle = File::from(openat2(
        volume,
        path,
        flags,
        Mode::empty(),
        ResolveFlags::IN_ROOT | ResolveFlags::NO_XDEV,
    )?);
    if !handle.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?
        .take(max_bytes as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(io::Error::other(format!(
            "the env files of one container exceed {MAX_ARGUMENTS_BYTES} bytes"
        )));
    }
    Ok(bytes)
}

/// Parses `KEY='value'` entries (KEP-3721), whose values are literal and may span lines, and the
/// unquoted `KEY=value` of Kubernetes 1.34. The first entry of a key wins. Dotenv libraries do not
/// fit: they expand variables from this process's environment.
fn parse(mut text: &str) -> Result<BTreeMap<&str, &str>, InvalidValue> {
    let mut variables = BTreeMap::new();
    loop {
        text = text.trim_start();
        let Some(line) = text.lines().next() else { return Ok(variables) };
        if !line.starts_with('#') {
            let (key, mut value) = line
                .split_once('=')
                .ok_or_else(|| InvalidValue::new("expected KEY='value' on every line"))?;
            if let Some(quoted) = text[key.len()..].strip_prefix("='") {
                (value, text) = quoted
                    .split_once('\'')
                    .ok_or_else(|| InvalidValue::new("a single quote is not closed"))?;
                let trailer = text.lines().next().unwrap_or_default().trim();
                if !trailer.is_empty() && !trailer.starts_with('#') {
                    return Err(InvalidValue::new("only a comment may follow a closing quote"));
                }
            }
            variables.entry(key).or_insert(value);
        }
        text = text.split_once('\n').map_or("", |(_, rest)| rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_literal() {
        let parsed =
            parse("# it's a comment\n\n A='$HOME \\n' # note\nB='1\nC=2'\nD=a=b\nA='again'\nE=")
                .unwrap();
        assert_eq!(
            Vec::from_iter(parsed),
            [("A", "$HOME \\n"), ("B", "1\nC=2"), ("D", "a=b"), ("E", "")]
        );
        for malformed in ["A", "A='open", "A='a'b"] {
            assert!(parse(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn invalid_utf8_is_an_error() {
        let volumes = tempfile::tempdir().unwrap();
        std::fs::write(volumes.path().join("env"), b"A='\xe4'").unwrap();
        let selector = FileKeySelector { path: "env".into(), ..Default::default() };
        let error = read_selected(&[selector], volumes.path()).err().unwrap();
        assert!(error.0.ends_with("not valid UTF-8"), "{error}");
    }

    #[test]
    fn only_bounded_regular_files_inside_the_volume_are_read() {
        let host = tempfile::tempdir().unwrap();
        let volume = host.path().join("volume");
        let secret = host.path().join("secret");
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&secret, "A=1").unwrap();
        std::fs::write(volume.join("small"), "A=2").unwrap();
        std::fs::write(volume.join("large"), "A=22").unwrap();
        std::os::unix::fs::symlink(&secret, volume.join("absolute")).unwrap();
        std::os::unix::fs::symlink("../secret", volume.join("relative")).unwrap();
        nix::unistd::mkfifo(&volume.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(read_beneath(&volume, "small", 3).unwrap(), b"A=2");
        for path in ["large", "absolute", "relative", "fifo"] {
            assert!(read_beneath(&volume, path, 3).is_err(), "{path}");
        }
    }
}
