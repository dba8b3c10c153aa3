//! Reads the keys of a Secret or ConfigMap from an env file, a file or a directory.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

use serde_json::Value;

use crate::data_usage::DataUsage;

/// The size limit of a Secret or ConfigMap in Kubernetes.
const MAX_DATA_BYTES: usize = 1 << 20;
const TOO_LARGE: &str = "a Secret or ConfigMap holds at most 1 MiB; use --volume for more";
const KEY_RULE: &str = "a key consists of letters, digits, '-', '_' and '.'";
pub(super) const DOCKER_CONFIG_KEY: &str = ".dockerconfigjson";

pub(super) type Entries = BTreeMap<String, Vec<u8>>;

/// Reads a directory, or a file in the way that fits `usage`.
pub(super) fn read_source(path: &Path, usage: &DataUsage) -> Result<Entries, String> {
    if path.is_dir() {
        return read_directory(path);
    }
    let bytes = read_file(path)?;
    if usage.is_pull_secret
        && let Ok(config) = serde_json::from_slice::<Value>(&bytes)
    {
        return match config["auths"].is_object() {
            true => build_entry(DOCKER_CONFIG_KEY, bytes),
            false => Err("expected a Docker config.json with \"auths\"".into()),
        };
    }
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    // Only variables are decoded. A file that is used whole keeps its bytes.
    let variables = io::read_to_string(piecework_text::decode(&bytes[..]))
        .map_err(|_| "the file is not text; save it as UTF-8".to_owned())
        .and_then(|text| parse_env_file(&text));
    let sets_needed_key =
        variables.as_ref().is_ok_and(|all| all.keys().any(|key| usage.keys.contains(key)));
    let is_unused_file = usage.namespaces.is_empty() && variables.is_err();
    if is_unused_file || (!sets_needed_key && usage.keys.contains(&*file_name)) {
        return build_entry(&file_name, bytes);
    }
    if !sets_needed_key && usage.is_mounted && !usage.is_environment {
        match Vec::from_iter(&usage.keys)[..] {
            [key] => return build_entry(key, bytes),
            _ if file_name.ends_with(".env") => {}
            _ => return build_entry(&file_name, bytes),
        }
    }
    let variables = variables.map_err(|error| {
        format!("{error}; to use the whole file as one key, pass NAME/KEY=FILE")
    })?;
    Ok(variables.into_iter().map(|(key, value)| (key, value.into_bytes())).collect())
}

/// Reads a whole file as the value of `key`.
pub(super) fn read_key(key: &str, path: &Path) -> Result<Entries, String> {
    build_entry(key, read_file(path)?)
}

fn build_entry(key: &str, bytes: Vec<u8>) -> Result<Entries, String> {
    match is_key(key) {
        true => Ok(Entries::from([(key.to_owned(), bytes)])),
        false => Err(format!("{key:?} is not a valid key; {KEY_RULE}")),
    }
}

/// Follows links to files, which is how a mounted Secret presents its keys.
fn read_directory(directory: &Path) -> Result<Entries, String> {
    let describe = |error: io::Error| format!("failed to read the directory: {error}");
    let mut entries = Entries::new();
    for entry in fs::read_dir(directory).map_err(describe)? {
        let path = entry.map_err(describe)?.path();
        let key = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_file() {
            entries.extend(read_key(&key, &path).map_err(|error| format!("{key}: {error}"))?);
        } else if !key.starts_with('.') {
            return Err(format!("{key:?} is not a file; use --volume for a tree of directories"));
        }
        if entries.values().map(Vec::len).sum::<usize>() > MAX_DATA_BYTES {
            return Err(TOO_LARGE.into());
        }
    }
    Ok(entries)
}

fn read_file(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_DATA_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("failed to read the file: {error}"))?;
    if bytes.len() > MAX_DATA_BYTES { Err(TOO_LARGE.into()) } else { Ok(bytes) }
}

fn is_key(key: &str) -> bool {
    !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

/// Parses `KEY=VALUE` lines. As with `kubectl create secret --from-env-file`, values are literal.
/// Errors never quote an invalid line, since it may be part of a secret.
pub(super) fn parse_env_file(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut data = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some((key, value)) = line.split_once('=').filter(|(key, _)| is_key(key)) else {
            return Err(format!(
                "line {number}: expected KEY=VALUE, with a key of letters, digits, '-', '_' or '.'"
            ));
        };
        if data.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(format!("line {number}: {key} is set twice; remove one"));
        }
    }
    if data.is_empty() {
        return Err("the file has no KEY=VALUE lines".into());
    }
    Ok(data)
}
