//! Recognizes editable installs, and the commands that would bypass their relocation.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::paths::PathFinder;

/// Returns whether an installation that a path has led to imports from the directory.
pub(super) fn has_editable_install(finder: &PathFinder<'_>) -> bool {
    let mut scratch = finder.clone();
    let prefixes = finder.visited.iter().flat_map(|top| {
        // pyenv and `conda run` choose among these.
        let managed =
            list(&top.join("versions"), "").into_iter().chain(list(&top.join("envs"), ""));
        managed.chain([top.clone(), top.join(".local")])
    });
    let libraries = prefixes.flat_map(|prefix| list(&prefix.join("lib"), "py"));
    libraries.flat_map(|library| list(&library, "-packages")).any(|site| {
        let files = [list(&site, ".pth"), list(&site, "editable")].concat();
        files.iter().flat_map(fs::read_to_string).any(|text| {
            let entries = text.lines().filter(|line| line.starts_with(['/', '.']));
            let mut entries = entries.flat_map(|line| site.join(line).canonicalize());
            !scratch.search(&text).is_empty()
                || entries.any(|entry| {
                    finder.directory.starts_with(&entry)
                        || !scratch.search(&entry.to_string_lossy()).is_empty()
                })
        })
    })
}

/// Lists the entries of `directory` whose names contain `part`.
fn list(directory: &Path, part: &str) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let matching = entries.filter(|entry| entry.file_name().to_string_lossy().contains(part));
    matching.map(|entry| entry.path()).collect()
}

/// Returns the words of a script that keep the item's `PYTHONPATH` from reaching Python.
pub(super) fn find_bypass(script: &str) -> Option<String> {
    let mut program = "";
    for word in script.split([' ', '\t', '\n', ';']).filter(|word| !word.is_empty()) {
        let is_flag = word.starts_with('-') && word[1..].chars().all(char::is_alphabetic);
        if word.strip_prefix("PYTHONPATH=").is_some_and(|value| !value.contains("PYTHONPATH")) {
            return Some(word.into());
        }
        if (program.starts_with("python") && is_flag && word.contains(['I', 'E']))
            || matches!((program, word), ("env", "-i") | ("env" | "unset", "PYTHONPATH"))
        {
            return Some(format!("{program} {word}"));
        }
        if !is_flag {
            program = word.rsplit('/').next().unwrap_or(word);
        }
    }
    None
}
