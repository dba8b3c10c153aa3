//! Finds the files that a small text file mentions, by path or as a module.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{
    FileKind,
    words::{NamedPaths, Role, list_script_paths},
};

/// The largest script or settings file that is searched.
const MAX_SOURCE_BYTES: u64 = 256 << 10;
/// Each item may have other data of its own, so searching that must stay cheap.
const MAX_DATA_BYTES: u64 = 16 << 10;
/// In the usual languages, the names of modules follow one of these.
const IMPORT_WORDS: [&str; 7] =
    ["import", "from", "require", "require_relative", "use", "include", "source"];
/// A module is also looked for in this many directories above its importer, for its package.
const MAX_PACKAGE_DEPTH: usize = 3;

/// The places in which the words of a file are looked for.
#[derive(Debug, Default)]
pub struct SearchPath {
    /// The working directory.
    pub directory: PathBuf,
    pub home: Vec<u8>,
    /// The entries of `PYTHONPATH`.
    pub libraries: Vec<PathBuf>,
}

impl SearchPath {
    /// Returns the existing files that `file` mentions, if it is small and holds text. Only what
    /// runs can run another file, so that depends on its own `role`. Blocks.
    pub fn list_mentions(&self, file: &Path, role: Role) -> NamedPaths {
        let is_source = role == Role::Code || FileKind::from_path(file) != FileKind::Data;
        let limit = if is_source { MAX_SOURCE_BYTES } else { MAX_DATA_BYTES };
        let is_small = file.metadata().is_ok_and(|found| found.is_file() && found.len() <= limit);
        let bytes = is_small.then(|| fs::read(file).ok()).flatten().unwrap_or_default();
        if bytes.contains(&0) {
            return NamedPaths::new();
        }
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let (words, modules) = match find_language(file, &text, role) {
            Some("sh" | "bash") => (list_script_paths(lines, &self.home), BTreeSet::new()),
            language => {
                let modules = language.map(|suffix| list_modules(lines.clone(), suffix));
                (list_words(lines), modules.unwrap_or_default())
            }
        };

        let own = file.parent().unwrap_or(file);
        let mut found = NamedPaths::new();
        let mut add = |path: PathBuf, used: Role| {
            // An empty file is a marker or a lock.
            if path.metadata().is_ok_and(|found| found.is_file() && found.len() > 0) {
                let used = if used == Role::Code { role.min(used) } else { used };
                let known = found.entry(path).or_default();
                *known = used.max(*known);
            }
        };
        for (word, used) in words {
            // A script often computes its own directory, as in `$(dirname $0)/lib.sh`.
            let beside = own.join(word.strip_prefix("/").unwrap_or(&word));
            for path in BTreeSet::from([self.directory.join(word), beside]) {
                add(path, used);
            }
        }
        let packages = own.ancestors().take(MAX_PACKAGE_DEPTH + 1).map(Path::to_owned);
        let libraries = self.libraries.iter().map(|path| self.directory.join(path));
        let usual = [self.directory.clone(), self.directory.join("src")];
        for root in BTreeSet::from_iter(packages.chain(libraries).chain(usual)) {
            modules.iter().for_each(|module| add(root.join(module), Role::Code));
        }
        found
    }
}

/// Returns the extension of the modules of a script, or `None` for another file.
fn find_language<'a>(file: &'a Path, text: &str, role: Role) -> Option<&'a str> {
    let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!"));
    match (file.extension().and_then(|extension| extension.to_str()), interpreter) {
        (Some("pl"), _) => Some("pm"),
        (extension, _) if FileKind::from_path(file) == FileKind::Code => extension,
        (_, Some(line)) if line.contains("python") => Some("py"),
        _ => (role == Role::Code).then_some("sh"),
    }
}

fn is_word_character(c: char) -> bool {
    c.is_alphanumeric() || "._-/+".contains(c)
}

/// Returns the words that look like paths, and those that are quoted or assigned.
fn list_words<'a>(lines: impl Iterator<Item = &'a str>) -> NamedPaths {
    let mut words = NamedPaths::new();
    for line in lines {
        let mut is_value = false;
        for piece in line.split_inclusive(|c| !is_word_character(c)) {
            let word = piece.trim_end_matches(|c| !is_word_character(c));
            if word.contains(char::is_alphabetic) && (is_value || word.contains(['.', '/'])) {
                words.insert(word.into(), Role::Unknown);
            }
            is_value = piece.ends_with(['"', '\'', '=', ':']) || (is_value && piece == " ");
        }
    }
    words
}

/// Returns the relative paths that the imported modules can have.
fn list_modules<'a>(lines: impl Iterator<Item = &'a str>, suffix: &str) -> BTreeSet<PathBuf> {
    let mut modules = BTreeSet::new();
    let mut lines = lines.map(|line| line.replace("::", "."));
    while let Some(mut statement) = lines.next() {
        if statement.contains("import (") {
            while !statement.contains(')')
                && let Some(line) = lines.next()
            {
                statement += &format!(" {line}");
            }
        }
        let words = statement.split(|c| !is_word_character(c)).filter(|word| !word.is_empty());
        let names = words.skip_while(|word| !IMPORT_WORDS.contains(word));
        let mut package = None;
        for name in names.filter(|word| !IMPORT_WORDS.contains(word)) {
            let path = match name.contains('/') {
                true => PathBuf::from(name),
                false => name.split('.').collect(),
            };
            // The names after `from a import` can be modules of that package.
            let member = package.get_or_insert_with(|| path.clone()).join(&path);
            for module in path.ancestors().chain([&*member]) {
                modules.insert(module.with_added_extension(suffix));
                modules.extend((suffix == "py").then(|| module.join("__init__.py")));
            }
        }
    }
    modules
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what `file` mentions among some existing files. `*` marks those that it runs.
    fn list(file: &str, text: &str) -> String {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let files = "model.py pkg/__init__.py pkg/a.py pkg/b.py bin/lib.sh lib.js c.yaml rates log";
        for (name, text) in files.split(' ').map(|name| (name, "x")).chain([(file, text)]) {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
        let search = SearchPath { directory: root.into(), ..SearchPath::default() };
        let format = |(path, role): (PathBuf, Role)| {
            let mark = ["", "*", ">", ">>"][role as usize];
            format!("{mark}{}", path.strip_prefix(root).unwrap().display())
        };
        let role = if file.ends_with(".yml") { Role::Unknown } else { Role::Code };
        Vec::from_iter(search.list_mentions(&root.join(file), role).into_iter().map(format))
            .join(" ")
    }

    #[test]
    fn finds_imported_modules() {
        assert_eq!(list("fit.py", "import os, model as m"), "*model.py");
        assert_eq!(list("fit.py", "from pkg.a import f"), "*pkg/__init__.py *pkg/a.py");
        assert_eq!(
            list("fit.py", "from pkg import (\n  a,\n  b,\n)"),
            "*pkg/__init__.py *pkg/a.py *pkg/b.py"
        );
        assert_eq!(list("pkg/c.py", "from .b import f"), "*pkg/__init__.py *pkg/b.py");
        assert_eq!(list("fit", "#!/usr/bin/env python3\nimport model"), "*model.py");
        assert_eq!(list("main.js", "const lib = require('./lib')"), "*lib.js");
    }

    #[test]
    fn finds_sourced_scripts_and_redirections() {
        let script = "# Don't use c.yaml.\n. \"$(dirname \"$0\")\"/lib.sh\ncat rates >> log";
        let found = list("bin/run", script).replace('*', "");
        assert_eq!(found, "bin/lib.sh >>log rates");
        assert_eq!(list("run.sh", "source bin/lib.sh"), "*bin/lib.sh");
    }

    #[test]
    fn finds_settings_but_not_identifiers() {
        assert_eq!(list("fit.py", "log(open('rates'), f'{here}/c.yaml')"), "c.yaml rates");
        assert_eq!(list("base.yml", "log:\n  table: rates\n  - c.yaml"), "c.yaml rates");
        assert_eq!(list("fit.py", "c.yaml\0"), "");
    }
}
