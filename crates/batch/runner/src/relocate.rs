//! Makes an item's arguments, variables and Python imports lead to its copy of the upload.

use std::{fs, io, path::Path};

use piecework_snapshot::relocation::Relocation;

/// The directory of the Python import hook. It is beside the item's copy, so it is not collected.
const HOOK_DIRECTORY: &str = ".python";

/// Rewrites `arguments` and `variables`, which have the form `NAME=value`.
///
/// # Errors
///
/// Fails if a script could misread the path of `copy`, or if a file cannot be written.
pub fn apply(
    relocation: &Relocation,
    copy: &Path,
    arguments: &mut [Vec<u8>],
    variables: &mut Vec<Vec<u8>>,
) -> io::Result<()> {
    if relocation.spellings.is_empty() && relocation.import_roots.is_empty() {
        return Ok(());
    }
    let is_plain = |path: &&str| path.chars().all(|c| c.is_alphanumeric() || "/._-+@".contains(c));
    let path = copy.to_str().filter(is_plain).ok_or_else(|| {
        io::Error::other("its path has special characters; change the node's $TMPDIR")
    })?;
    let listed = variables.iter_mut().filter(|entry| is_listed(relocation, entry));
    for bytes in arguments.iter_mut().chain(listed) {
        let chunks = bytes.utf8_chunks().flat_map(|chunk| {
            [relocation.apply(chunk.valid(), path).as_bytes(), chunk.invalid()].concat()
        });
        *bytes = chunks.collect();
    }
    if !relocation.import_roots.is_empty() {
        let directory = copy.with_file_name(HOOK_DIRECTORY);
        let constants = serde_json::to_string(&(&relocation.import_roots, path))?;
        let hook = format!("ROOTS, COPY = {constants}\n{}", include_str!("sitecustomize.py"));
        fs::create_dir_all(&directory)?;
        fs::write(directory.join("sitecustomize.py"), hook)?;
        prepend_python_path(variables, &directory);
    }
    Ok(())
}

/// Returns whether the variable `NAME=value` is to be relocated.
pub fn is_listed(relocation: &Relocation, variable: &[u8]) -> bool {
    let name = variable.split(|byte| *byte == b'=').next().unwrap_or_default();
    relocation.variables.contains(&*String::from_utf8_lossy(name))
}

fn prepend_python_path(variables: &mut Vec<Vec<u8>>, directory: &Path) {
    const PREFIX: &str = "PYTHONPATH=";
    let mut entry = format!("{PREFIX}{}", directory.display()).into_bytes();
    for old in variables.extract_if(.., |old| old.starts_with(PREFIX.as_bytes())) {
        // An empty entry would add the current directory.
        if old.len() > PREFIX.len() {
            entry.push(b':');
            entry.extend(&old[PREFIX.len()..]);
        }
    }
    variables.push(entry);
}
