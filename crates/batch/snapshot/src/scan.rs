//! Chooses the files of an upload by its ignore files.

use std::{
    collections::BTreeSet,
    io,
    ops::Bound,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};
use rustix::fs::{FileType, fstat};

use crate::{Error, Result, Selection, Stamp, format::stays_inside, selection::Decision};

/// Has the syntax of `.gitignore`, and overrides it.
pub const IGNORE_FILE: &str = ".pieceworkignore";
/// A directory that contains one of these is a virtual environment, which cannot be moved.
const ENVIRONMENT_MARKERS: [&str; 2] = ["pyvenv.cfg", "conda-meta"];
/// Files and directories that usually hold keys, tokens or passwords, in the syntax of `.gitignore`.
const CREDENTIALS: &str = "
    .env .env.* !.env.example !.env.sample !.env.template .netrc .pgpass .my.cnf .git-credentials
    .npmrc .pypirc .s3cfg .vault-token .ssh/ .gnupg/ .aws/ .azure/ .kube/ .kaggle/ kubeconfig
    id_rsa id_dsa id_ecdsa id_ed25519 **/.docker/config.json **/.cargo/credentials*
    **/.config/gcloud/ **/.config/gh/ **/.config/rclone/ **/huggingface/token **/.huggingface/token";

/// The result of [`scan`]. Paths are relative.
#[derive(Clone, Debug)]
pub struct Scan {
    pub selection: Selection,
    /// What was left out. A directory ends with `/`, and its contents are not listed.
    pub ignored: Vec<PathBuf>,
    /// What is included only because it was named.
    pub forced: Vec<PathBuf>,
    /// What was left out as it may hold credentials, and no [`IGNORE_FILE`] has a rule for it.
    pub credentials: Vec<PathBuf>,
}

/// Selects what is beneath the canonical path `directory` and is not ignored. Blocks.
///
/// `.git`, virtual environments and the files that this process prints to count as ignored. The
/// relative paths in `named` are selected regardless, except for a whole virtual environment. Only
/// a rule in an [`IGNORE_FILE`] selects credentials, and nothing selects a data directory.
///
/// # Errors
///
/// Fails if `directory` or an ignore file cannot be read, or with [`Error::TooManyEntries`].
pub fn scan(directory: &Path, named: &BTreeSet<PathBuf>) -> Result<Scan> {
    // Anybody could put a repository and rules into a directory such as `/tmp`.
    let is_public =
        |path: &Path| path.metadata().is_ok_and(|found| found.mode() & 0o1002 == 0o1002);
    let repository = directory
        .ancestors()
        .take_while(|path| !is_public(path))
        .position(|path| path.join(".git").exists());
    let ancestors = directory.ancestors().take(repository.unwrap_or(0) + 1);
    let mut scopes = ancestors.map(Scope::read).collect::<Result<Vec<_>>>()?;
    scopes.reverse();
    let outputs = [fstat(io::stdout()), fstat(io::stderr())].into_iter().flatten().map(Stamp::from);
    let mut credential_names = GitignoreBuilder::new("/");
    for pattern in CREDENTIALS.split_whitespace() {
        credential_names.add_line(None, pattern).expect("the patterns are valid");
    }
    let mut scanner = Scanner {
        credential_names: credential_names.build().expect("the patterns are valid"),
        credentials: Vec::new(),
        root: directory,
        named,
        outputs: outputs.map(|stamp| (stamp.device, stamp.inode)).collect(),
        outer_scopes: scopes.len() - 1,
        scopes,
        ignored: Vec::new(),
        forced: Vec::new(),
    };
    let selection = Selection::walk(directory, &mut |path, stamp| scanner.decide(path, stamp))?;
    let Scanner { ignored, forced, credentials, .. } = scanner;
    Ok(Scan { selection, ignored, forced, credentials })
}

/// What decides about the contents of a directory.
enum Scope {
    /// Its ignore files, in order of precedence.
    Rules(Box<[Gitignore; 2]>),
    /// It is ignored, but leads to a named path.
    Ignored,
    /// Only git ignores it, and it or a parent is named. This is its [`IGNORE_FILE`].
    WithoutGit(Box<Gitignore>),
    /// An [`IGNORE_FILE`] excludes it, but it or a parent is named.
    Forced,
}

impl Scope {
    fn read(directory: &Path) -> Result<Self> {
        let mut git_files = Vec::new();
        if directory.join(".git").exists() {
            git_files.extend(gitconfig_excludes_path());
            git_files.push(".git/info/exclude".into());
        }
        git_files.push(".gitignore".into());
        let rules =
            [read_rules(directory, &[IGNORE_FILE.into()])?, read_rules(directory, &git_files)?];
        Ok(Self::Rules(Box::new(rules)))
    }
}

/// Returns whether `directory` is a Python or conda environment.
pub fn is_environment(directory: &Path) -> bool {
    ENVIRONMENT_MARKERS.iter().any(|name| directory.join(name).exists())
}

/// Reads the ignore files that apply to `directory`. Later ones take precedence.
fn read_rules(directory: &Path, files: &[PathBuf]) -> Result<Gitignore> {
    let mut builder = GitignoreBuilder::new(directory);
    for path in files.iter().map(|file| directory.join(file)) {
        let is_strict = path.ends_with(IGNORE_FILE);
        // Overlooking a broken link would upload what its target excludes.
        let is_broken = is_strict && path.is_symlink() && !path.exists();
        if !path.is_file() && !is_broken {
            continue;
        }
        for line in read_lines(&path).map_err(|error| Error::read(&path, error))? {
            // For git, a malformed pattern matches nothing.
            if let Err(error) = builder.add_line(None, &escape_braces(&line))
                && is_strict
            {
                return Err(Error::read(&path, io::Error::other(error)));
            }
        }
    }
    builder.build().map_err(|error| Error::read(directory, io::Error::other(error)))
}

/// Returns the lines of an ignore file, except for comments. A rule that is not text would match
/// nothing, and so upload what it was meant to exclude.
fn read_lines(path: &Path) -> io::Result<Vec<String>> {
    let bytes = piecework_text::read(path)?;
    // Beside other line ends, a carriage return is a part of a name, as in macOS's `Icon[\r]`.
    let end = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    let problem = || io::Error::other("it is not text in UTF-8; save it in that encoding");
    if bytes.contains(&0) {
        return Err(problem());
    }
    let rules = bytes.split(|byte| *byte == end).filter(|line| !line.starts_with(b"#"));
    let rules = rules.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    rules.map(|line| String::from_utf8(line.to_vec()).map_err(|_| problem())).collect()
}

/// Git takes braces literally, whereas the `ignore` crate reads them as alternatives.
fn escape_braces(line: &str) -> String {
    let mut escaped = String::new();
    let mut is_quoted = false;
    for character in line.chars() {
        if matches!(character, '{' | '}') && !is_quoted {
            escaped.push('\\');
        }
        escaped.push(character);
        is_quoted = character == '\\' && !is_quoted;
    }
    escaped
}

struct Scanner<'a> {
    root: &'a Path,
    named: &'a BTreeSet<PathBuf>,
    /// The device and inode of standard output and error, which change during the upload.
    outputs: Vec<(u64, u64)>,
    /// One for each parent of the current path, from the top of the repository down.
    scopes: Vec<Scope>,
    /// How many of them are above `root`.
    outer_scopes: usize,
    credential_names: Gitignore,
    ignored: Vec<PathBuf>,
    forced: Vec<PathBuf>,
    credentials: Vec<PathBuf>,
}

impl Scanner<'_> {
    fn decide(&mut self, path: &Path, stamp: &Stamp) -> Result<Decision> {
        self.scopes.truncate(self.outer_scopes + path.iter().count());
        let absolute = self.root.join(path);
        let is_directory = stamp.file_type() == FileType::Directory;
        let is_output = self.outputs.contains(&(stamp.device, stamp.inode));
        let is_ignored = is_output || self.is_ignored(&absolute, is_directory);
        let shown = || if is_directory { path.join("") } else { path.to_owned() };
        // A path sorts directly before those beneath it.
        let next = self.named.range::<Path, _>((Bound::Included(path), Bound::Unbounded)).next();
        let named = next.filter(|named| named.starts_with(path) && !is_output);
        if is_directory && piecework_fs::is_data_directory(&absolute) {
            self.ignored.push(shown());
            return Ok(Decision::Leave);
        }
        if (!is_ignored || named.is_some()) && self.holds_credentials(&absolute, is_directory) {
            match self.apply_rules(0, &absolute, is_directory) {
                Some(false) => {}
                Some(true) => {
                    self.ignored.push(shown());
                    return Ok(Decision::Leave);
                }
                None => {
                    self.credentials.push(shown());
                    return Ok(Decision::Leave);
                }
            }
        }
        if is_ignored {
            let shown = shown();
            match named {
                Some(named) if is_directory && named != path => {
                    self.scopes.push(Scope::Ignored);
                    return Ok(Decision::Take);
                }
                // `python -m venv venv` does not ask for the local one.
                Some(_) if !is_environment(&absolute) => self.forced.push(shown),
                _ => {
                    self.ignored.push(shown);
                    return Ok(Decision::Leave);
                }
            }
        }
        if is_directory {
            let scope = match self.scopes.last() {
                Some(Scope::Rules(_)) if !is_ignored => Scope::read(&absolute)?,
                Some(Scope::Forced) => Scope::Forced,
                _ if self.apply_rules(0, &absolute, true) == Some(true) => Scope::Forced,
                _ => Scope::WithoutGit(Box::new(read_rules(&absolute, &[IGNORE_FILE.into()])?)),
            };
            self.scopes.push(scope);
        } else if stamp.file_type() == FileType::Symlink {
            return Ok(self.find_direct_target(path).map_or(Decision::Take, Decision::Retarget));
        }
        Ok(Decision::Take)
    }

    /// Is false within a directory of credentials that was entered because a rule allows it.
    fn holds_credentials(&self, path: &Path, is_directory: bool) -> bool {
        // `.env` is also a usual name of a virtual environment.
        let matches = |path, is_directory| {
            self.credential_names.matched(path, is_directory).is_ignore() && !is_environment(path)
        };
        if path.parent() == Some(self.root) {
            return matches(path, is_directory)
                || self.root.ancestors().any(|up| matches(up, true));
        }
        matches(path, is_directory) && !path.ancestors().skip(1).any(|up| matches(up, true))
    }

    /// Returns whether the nearest matching rule ignores `path`. `file` indexes [`Scope::Rules`].
    fn apply_rules(&self, file: usize, path: &Path, is_directory: bool) -> Option<bool> {
        self.scopes.iter().rev().find_map(|scope| {
            let verdict = match scope {
                Scope::Rules(rules) => rules[file].matched(path, is_directory),
                Scope::WithoutGit(rules) if file == 0 => rules.matched(path, is_directory),
                _ => return None,
            };
            (!verdict.is_none()).then(|| verdict.is_ignore())
        })
    }

    fn is_ignored(&self, path: &Path, is_directory: bool) -> bool {
        let apply = |file: usize| self.apply_rules(file, path, is_directory);
        let by_default = path.ends_with(".git") || (is_directory && is_environment(path));
        match self.scopes.last() {
            Some(Scope::Ignored) => true,
            Some(Scope::Forced) => by_default,
            Some(Scope::WithoutGit(_)) => apply(0).unwrap_or(by_default),
            _ => apply(0).unwrap_or_else(|| by_default || apply(1) == Some(true)),
        }
    }

    /// Returns a relative target for a link that reaches the directory by way of its outside.
    fn find_direct_target(&self, link: &Path) -> Option<PathBuf> {
        let absolute = self.root.join(link);
        absolute.read_link().ok().filter(|target| !stays_inside(link, target))?;
        let resolved = absolute.canonicalize().ok()?;
        let ascents = "../".repeat(link.iter().count() - 1);
        let root = Path::new(if ascents.is_empty() { "." } else { ascents.as_str() });
        Some(root.join(resolved.strip_prefix(self.root).ok()?))
    }
}
