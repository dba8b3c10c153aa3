//! Finds what in a Job refers to its uploaded directory (docs/guide/files.md). Everything
//! blocks.
//!
//! Each reference is either relocated to the item's copy or refused.

mod git;
mod globs;
mod paths;
mod python;
mod repeats;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_client::untyped::Failure;
use piecework_snapshot::{IGNORE_FILE, SkipReason, Skipped, relocation::Relocation};

use self::{paths::PathFinder, repeats::Repeats};
use crate::{
    command::{
        caller::Caller,
        files::read_relocation,
        host::runs_as,
        passed_variables,
        preview::{format_command, list_items, replace_all, visit_commands},
    },
    object::{
        access::main_container,
        fields::{unescape, uses_host},
    },
};

/// What separates a path from the rest of an option or script.
const SEPARATORS: &str = " \t\n;&|<>()`'\"=,:@";
/// Variables that belong to the shell or to piecework rather than to the command.
const UNRELATED_NAMES: [&str; 3] = ["_", "PWD", "KUBECONFIG"];
const UNRELATED_PREFIXES: [&str; 2] = ["PIECEWORK_", "DIRENV_"];
/// Files with these extensions are searched for paths even if they are not executable.
const SCRIPT_EXTENSIONS: [&str; 14] =
    ["sh", "py", "R", "jl", "pl", "rb", "js", "mk", "yaml", "yml", "toml", "ini", "cfg", "conf"];
const MAKEFILES: [&str; 3] = ["GNUmakefile", "makefile", "Makefile"];
const MAX_SCRIPT_BYTES: u64 = 1 << 20;
/// For up to this many items, searching each command costs less than listing directories.
const FEW_ITEMS: u32 = 1000;

/// The references of one Job.
pub(super) struct References<'a> {
    finder: PathFinder<'a>,
    is_host: bool,
    uses_git: bool,
    /// The caller's exported bash functions, by name.
    functions: BTreeMap<String, String>,
    /// What a shell makes of `~` and of the variables that hold other absolute paths.
    expansions: Vec<(String, String)>,
    /// The parts of all commands that may be relative paths.
    words: BTreeSet<String>,
    /// The paths that the globs among them match.
    matches: BTreeSet<String>,
    /// The directories of those words, in which a command may create files.
    parents: BTreeSet<PathBuf>,
    /// The existing paths that variables lead to, with the variables' names.
    required: BTreeMap<PathBuf, String>,
    /// See [`python::find_bypass`].
    bypass: Option<String>,
}

impl<'a> References<'a> {
    /// Searches the variables and each item's command for the canonical `directory`.
    pub fn find(
        directory: &'a Path,
        job: &'a Job,
        chunks: &[ConfigMap],
        caller: Option<&Caller>,
    ) -> Result<Self, Failure> {
        let container = main_container(job);
        let mounts = container.volume_mounts.iter().flatten();
        let mut references = Self {
            finder: PathFinder {
                directory,
                mounts: mounts.map(|mount| mount.mount_path.as_str()).collect(),
                relocation: read_relocation(job),
                visited: BTreeSet::new(),
                entered: vec!["/".into()],
            },
            is_host: uses_host(job),
            uses_git: false,
            functions: BTreeMap::new(),
            expansions: Vec::new(),
            words: BTreeSet::new(),
            matches: BTreeSet::new(),
            parents: BTreeSet::new(),
            required: BTreeMap::new(),
            bypass: None,
        };
        let variables = list_variables(job, caller);
        for (name, value) in &variables {
            references.add_variable(name, value)?;
        }
        if let Some(path) = variables.get("PATH").filter(|_| uses_host(job)) {
            let words = container.command.iter().flatten().flat_map(|word| split(word));
            let names = BTreeSet::from_iter(words.filter(|word| !word.contains('/')));
            for program in
                names.iter().flat_map(|name| which::which_in(name, Some(path), directory))
            {
                references.add_variable("PATH", &program.to_string_lossy())?;
            }
        }
        let items = list_items(job);
        let mut repeats = Repeats::default();
        repeats.add_name(&directory.to_string_lossy());
        variables.keys().for_each(|name| repeats.add_name(name));
        visit_commands(job, chunks, &items, &mut |words, values| match items.len() {
            ..=FEW_ITEMS => references.add_command(words, values).map(drop),
            _ => references.add_unless_repeated(words, values, &mut repeats),
        })?;
        Ok(references)
    }

    fn add_unless_repeated(
        &mut self,
        words: &[String],
        values: &[(&str, String)],
        repeats: &mut Repeats,
    ) -> Result<(), Failure> {
        // Quotes can stand between the digits of one name.
        let mut command = format_command(words, values);
        command.retain(|character| !matches!(character, '\'' | '"' | '\\'));
        command.extend(values.iter().flat_map(|(_, value)| ["\n", value.as_str()]));
        if repeats.contains(&command) {
            return Ok(());
        }
        let parts = self.add_command(words, values)?;
        // A glob also matches longer numbers, and names in other directories.
        let is_numbered_glob = |part: &String| {
            part.contains(['*', '?', '[']) && part.contains(|c: char| c.is_ascii_digit())
        };
        if !parts.iter().any(is_numbered_glob) {
            let parents = parts.iter().flat_map(|part| Path::new(part).ancestors().skip(1));
            self.finder.entered.extend(parents.map(|parent| self.finder.directory.join(parent)));
            repeats.add(&command, std::mem::take(&mut self.finder.entered));
        }
        Ok(())
    }

    fn add_variable(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        let directory = self.finder.directory;
        let mut paths = self.finder.search(value);
        let relocated = self.relocate(Some(name), value);
        if name == "OLDPWD" {
            return Ok(());
        }
        self.reject_original(&format!("${name}"), &relocated)?;
        if let Some(function) = name.strip_prefix("BASH_FUNC_") {
            self.functions.insert(function.trim_end_matches('%').into(), relocated.clone());
        }
        if relocated.starts_with('/') && !relocated.contains(':') {
            let forms = [format!("${name}"), format!("${{{name}}}")].into_iter();
            let forms = forms.chain((name == "HOME").then(|| "~".into()));
            // Variables arrive in sorted order, so inserting at the front tries `$AB` before `$A`.
            self.expansions.splice(..0, forms.map(|form| (form, value.to_owned())));
        }
        // Programs silently skip a missing entry of a search path, so each entry must be uploaded.
        for entry in value.split(':').filter(|_| name.ends_with("PATH")) {
            let Ok(real) = directory.join(entry).canonicalize() else { continue };
            if Path::new(entry).starts_with("..") {
                paths.push(entry.into());
            } else if !entry.starts_with('/') {
                paths.push(real);
            } else if name == "PYTHONPATH"
                && self.is_host
                && real != directory
                && directory.starts_with(real)
            {
                self.finder.relocation.import_roots.insert(directory.into());
            }
        }
        self.required.extend(paths.into_iter().map(|path| (path, name.to_owned())));
        Ok(())
    }

    /// Returns the parts of the command that may be paths.
    fn add_command(
        &mut self,
        words: &[String],
        values: &[(&str, String)],
    ) -> Result<Vec<String>, Failure> {
        words.iter().try_for_each(|word| self.reject_remote_path(word))?;
        let words = Vec::from_iter(words.iter().map(|word| self.relocate(None, word)));
        let values = values.iter().map(|(name, value)| (*name, self.relocate(Some(name), value)));
        let command = format_command(&words, &Vec::from_iter(values));
        let mut parts = Vec::new();
        for word in shlex::split(&command).unwrap_or_else(|| vec![command.clone()]) {
            let value = word.split_once('=').map(|(_, value)| value);
            parts.extend(split(&word).chain(value).chain([word.as_str()]).map(String::from));
        }
        for part in parts.iter().filter(|part| self.words.insert(String::clone(part))) {
            self.matches.extend(globs::expand(self.finder.directory, part, &command));
        }
        self.uses_git |= git::is_used(&command);
        self.check_script("the command", &command)?;
        Ok(parts)
    }

    /// `HOST:/project` is no local path for scp and rsync, but `lib:/project` is one in a list.
    fn reject_remote_path(&mut self, text: &str) -> Result<(), Failure> {
        for word in text.split_whitespace() {
            if let Some((host, path)) = word.split_once(':')
                && !host.contains(['/', '$', '=', '{'])
                && path.starts_with('/')
                && !path.starts_with("//")
                && !self.finder.search(path).is_empty()
            {
                return Err(Failure::usage(format!(
                    "{word:?} may mean the uploaded directory or one on another host; use a \
                     relative path"
                )));
            }
        }
        Ok(())
    }

    /// Has the runner relocate an argument or a `variable`, and returns it with relative paths.
    fn relocate(&mut self, variable: Option<&str>, text: &str) -> String {
        self.finder.search(text);
        let relocated = self.finder.relocation.apply(text, ".");
        if relocated != text {
            self.finder.relocation.variables.extend(variable.map(String::from));
        }
        relocated
    }

    fn check_script(&mut self, subject: &str, script: &str) -> Result<(), Failure> {
        let mut text = script.replace(['\'', '"', '\\'], "");
        if self.bypass.is_none() {
            self.bypass = python::find_bypass(&text).map(|words| format!("{words:?} in {subject}"));
        }
        if text.contains(['$', '~']) {
            text = replace_all(&text, &self.expansions);
        }
        self.reject_original(subject, &text)
    }

    fn reject_original(&mut self, subject: &str, text: &str) -> Result<(), Failure> {
        let Some(path) = self.finder.search(text).pop() else { return Ok(()) };
        Err(Failure::usage(format!(
            "{subject} leads to the original {path:?} instead of its uploaded copy; use a path \
             relative to the directory of --upload"
        )))
    }

    /// Returns the relative paths that the commands mention, and their link targets. Also checks
    /// the scripts among them.
    pub fn find_named_paths(&mut self) -> Result<BTreeSet<PathBuf>, Failure> {
        let directory = self.finder.directory;
        self.check_called_scripts()?;
        let mut named = BTreeSet::<PathBuf>::new();
        for word in std::mem::take(&mut self.words) {
            let path = directory.join(&word);
            // The parent of a glob is not created, because an empty directory would hide that its
            // files were not uploaded.
            if !word.starts_with('/') && !word.contains(['*', '?', '[']) {
                self.parents.extend(path.parent().map(Path::to_owned));
            }
            if word.starts_with('/') || path.symlink_metadata().is_err() {
                continue;
            }
            let is_python = word.contains("bin/python") || path.ends_with("bin");
            if is_python && self.finder.is_in_environment(&path) {
                return Err(Failure::usage(format!(
                    "{word:?} is in a virtual environment, which is not uploaded; with --host, \
                     use its absolute path, or activate it and leave the path out"
                )));
            }
            named.insert(Path::new(&word).iter().filter(|name| *name != ".").collect());
            named.extend(resolve(directory, Path::new(&word)));
            self.finder.visit(&path);
        }
        for path in self.matches.iter().map(Path::new) {
            named.insert(path.iter().filter(|name| *name != ".").collect());
            named.extend(resolve(directory, path));
        }
        if self.uses_git && git::should_include(directory)? {
            named.insert(".git".into());
        }
        Ok(named)
    }

    /// Checks the functions, scripts and makefiles that the commands name, and those that they name.
    fn check_called_scripts(&mut self) -> Result<(), Failure> {
        let mut pending = Vec::from_iter(self.words.iter().cloned());
        let mut seen = self.words.clone();
        while let Some(word) = pending.pop() {
            if word == "make" {
                pending.extend(MAKEFILES.map(String::from));
            }
            let path = self.finder.directory.join(&word);
            let function = self.functions.get(&word).cloned();
            if function.is_none() && (word.starts_with('/') || !path.is_file()) {
                continue;
            }
            if self.finder.is_in_environment(&path) {
                // `bin/activate` is uploaded although its environment is not, because it activates
                // the original environment. Without it, another Python would run.
                if self.is_host && path.ends_with("bin/activate") {
                    self.words.insert(word);
                }
                continue;
            }
            let Some(script) = function.or_else(|| read_script(&path)) else { continue };
            self.uses_git |= git::is_used(&script);
            if self.is_host {
                self.check_script(&format!("the script {word:?}"), &script)?;
            }
            pending.extend(split(&script).map(String::from).filter(|new| seen.insert(new.clone())));
        }
        Ok(())
    }

    /// Takes from `skipped` the links whose targets an item can use in place, and returns them with
    /// absolute targets.
    pub fn take_links(&self, skipped: &mut Vec<Skipped>) -> BTreeMap<PathBuf, PathBuf> {
        let mut links = BTreeMap::new();
        skipped.retain(|Skipped { path, reason }| {
            let SkipReason::Link(target) = reason else { return true };
            let Some(target) = self.find_link_target(path, target) else { return true };
            links.insert(path.clone(), target);
            false
        });
        links
    }

    fn find_link_target(&self, link: &Path, written: &Path) -> Option<PathBuf> {
        let PathFinder { directory, mounts, relocation, .. } = &self.finder;
        let real = directory.join(link).canonicalize().ok();
        // A link to a parent of the uploaded directory would lead to the original files. A link
        // that stands for an output directory would hide results from `--collect`.
        if real.as_ref().is_some_and(|real| directory.starts_with(real))
            || relocation.directories.contains(link)
        {
            return None;
        }
        // A path that only the nodes have can be mounted.
        let mut targets = written.is_absolute().then(|| written.to_owned()).into_iter().chain(real);
        targets.find(|target| {
            let is_reachable = match self.is_host {
                true => target.exists(),
                false => mounts.iter().any(|mount| target.starts_with(mount)),
            };
            is_reachable && link.to_str().is_some() && target.to_str().is_some()
        })
    }

    /// Returns the instructions for the runner. `is_uploaded` takes a relative path.
    pub fn finish(mut self, is_uploaded: impl Fn(&Path) -> bool) -> Result<Relocation, Failure> {
        let PathFinder { directory, ref relocation, .. } = self.finder;
        for (path, name) in &self.required {
            let advice = match path.strip_prefix(directory) {
                Ok(rest) if path == directory || is_uploaded(rest) => continue,
                Ok(rest) if relocation.directories.contains(rest) => continue,
                Ok(_) if !self.finder.is_in_environment(path) => {
                    format!("change the variable, or upload that with a ! line in {IGNORE_FILE}")
                }
                _ => "use its absolute path".into(),
            };
            return Err(Failure::usage(format!(
                "${name} leads to {path:?}, which is not among the uploaded files; {advice}"
            )));
        }
        let parents = self.parents.iter().filter(|parent| parent.is_dir());
        let parents = parents.filter_map(|parent| resolve(directory, parent));
        let ignored = parents.filter(|parent| parent != Path::new("") && !is_uploaded(parent));
        self.finder.relocation.directories.extend(ignored);
        if self.is_host && python::has_editable_install(&self.finder) {
            self.finder.relocation.import_roots.insert(directory.into());
        }
        match self.bypass.filter(|_| !self.finder.relocation.import_roots.is_empty()) {
            Some(bypass) => Err(Failure::usage(format!(
                "with {bypass}, Python would import the editable install in {directory:?} instead \
                 of its uploaded copy; remove that, or keep $PYTHONPATH in the new value"
            ))),
            None => Ok(self.finder.relocation),
        }
    }
}

/// Returns the variables that all items get from the caller and from `--env`.
fn list_variables(job: &Job, caller: Option<&Caller>) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::<String, String>::new();
    for (name, value) in
        caller.iter().filter(|each| runs_as(job, each)).flat_map(|each| &each.variables)
    {
        variables.insert(name.to_string_lossy().into(), value.to_string_lossy().into());
    }
    for (name, value) in passed_variables::read(job, caller) {
        variables.insert(name.into(), value.to_string_lossy().into());
    }
    let own = main_container(job).env.iter().flatten();
    variables
        .extend(own.filter_map(|each| Some((each.name.clone(), unescape(each.value.as_ref()?)?))));
    variables.retain(|name, _| {
        !UNRELATED_NAMES.contains(&name.as_str())
            && !UNRELATED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    });
    variables
}

fn split(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character| SEPARATORS.contains(character))
}

/// Returns the text of a script or configuration file, without its comment lines.
fn read_script(path: &Path) -> Option<String> {
    let file =
        path.metadata().ok().filter(|file| file.is_file() && file.len() < MAX_SCRIPT_BYTES)?;
    let is_makefile = MAKEFILES.iter().any(|name| path.ends_with(name));
    if file.mode() & 0o111 == 0
        && !is_makefile
        && !SCRIPT_EXTENSIONS.contains(&path.extension()?.to_str()?)
    {
        return None;
    }
    let text = fs::read_to_string(path).ok()?;
    let is_code = |line: &&str| line.starts_with("#!") || !line.trim_start().starts_with('#');
    Some(text.split_inclusive('\n').filter(is_code).collect())
}

/// Follows links, and returns the relative path of the result if that exists in `directory`.
pub(super) fn resolve(directory: &Path, path: &Path) -> Option<PathBuf> {
    let resolved = directory.join(path).canonicalize().ok()?;
    resolved.strip_prefix(directory).ok().map(Path::to_path_buf)
}
