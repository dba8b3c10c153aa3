//! Finds the words of a command that may be paths.
//!
//! This follows the quotes, plain variables, redirections and `cd` of a shell. A word that is no
//! file does no harm, so every argument is also read as a script, in case it is that of `sh -c`.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// How often a quoted word is split again, as for `sh -c 'cat "$(ls a)"'`.
const MAX_NESTING: usize = 3;
const MAX_PATH_BYTES: usize = 4096;
const SEPARATORS: &[u8] = b" \t\n;&|<>()`";
/// These surround the paths within a word, as in `--in=a.csv,b.csv`, `@args` or a Python list.
const PUNCTUATION: &[u8] = b"=,:@[]{}";
/// Like Python, these run the file that follows them and their flags.
const INTERPRETERS: [&[u8]; 7] = [b"sh", b"bash", b"zsh", b"Rscript", b"julia", b"perl", b"ruby"];
/// Holds an item's value. With several values, `_1`, `_2` and so on follow.
const INPUT_VARIABLE: &str = "PIECEWORK_INPUT";

/// What a command is seen to do with a path. If it has several roles, the last one here counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    #[default]
    Unknown,
    /// A program, a script or a module that runs.
    Code,
    /// The target of `>`.
    Write,
    /// The target of `>>` or `tee -a`.
    Append,
}

impl Role {
    /// Returns whether output is redirected to the path.
    pub fn is_redirection(self) -> bool {
        self >= Self::Write
    }
}

/// The paths that a command may name.
pub type NamedPaths = BTreeMap<PathBuf, Role>;

/// Searches the `arguments`, the item's values and the exported bash functions that they call.
/// `find_variable` looks in the command's environment.
pub fn list_paths<'a>(
    arguments: &[Vec<u8>],
    find_variable: &dyn Fn(&str) -> Option<&'a [u8]>,
) -> NamedPaths {
    let mut search =
        Search { find_variable, paths: NamedPaths::new(), state: ShellState::default() };
    arguments.iter().for_each(|argument| search.add_word(argument, 0));
    let numbered = (1..).map_while(|number| find_variable(&format!("{INPUT_VARIABLE}_{number}")));
    for value in numbered.chain(find_variable(INPUT_VARIABLE)) {
        // Its place in the command has given it any other role.
        search.state.has_program = true;
        search.state.role = Role::Unknown;
        search.add_word(value, MAX_NESTING);
    }
    search.paths
}

/// Searches the lines of a shell script. Its variables may differ for each item, and are left out.
pub(super) fn list_script_paths<'a>(
    lines: impl Iterator<Item = &'a str>,
    home: &[u8],
) -> NamedPaths {
    let find_variable = &|name: &str| (name == "HOME").then_some(home);
    let mut search =
        Search { find_variable, paths: NamedPaths::new(), state: ShellState::default() };
    lines.for_each(|line| search.add_script(line.as_bytes(), 1));
    search.paths
}

struct Search<'a, 'b> {
    find_variable: &'b dyn Fn(&str) -> Option<&'a [u8]>,
    paths: NamedPaths,
    state: ShellState,
}

/// What the earlier words mean for the next one.
#[derive(Default)]
struct ShellState {
    /// Whether the first word of the current command has been seen.
    has_program: bool,
    previous: Vec<u8>,
    role: Role,
    /// Where the last `cd` leads without the earlier ones, which a subshell undoes, and with them.
    directories: Vec<PathBuf>,
}

impl Search<'_, '_> {
    fn add_word(&mut self, word: &[u8], depth: usize) {
        let role = match self.state.role {
            Role::Unknown if !self.state.has_program && word.contains(&b'/') => Role::Code,
            role => role,
        };
        let is_new = self.add_path(word, role);
        if let Some(end) = word.iter().position(|byte| *byte == b'=') {
            self.add_path(&word[end + 1..], Role::Unknown);
        }
        if matches!(&self.state.previous[..], b"-m" | b"import" | b"from") {
            // Python runs one of these files for the module `a.b`.
            let module = word.split(|byte| *byte == b'.').collect::<Vec<_>>().join(&b'/');
            for suffix in [&b".py"[..], b"/__init__.py", b"/__main__.py"] {
                self.add_path(&[&module, suffix].concat(), Role::Code);
            }
        }
        self.state.advance(word);
        if depth < MAX_NESTING && word.iter().any(|byte| SEPARATORS.contains(byte)) {
            self.add_script(word, depth + 1);
        } else if word.iter().any(|byte| PUNCTUATION.contains(byte)) {
            for piece in word.split(|byte| PUNCTUATION.contains(byte)) {
                self.add_path(piece, Role::Unknown);
            }
        }
        if is_new
            && let Ok(name) = str::from_utf8(word)
            && let Some(body) = (self.find_variable)(&format!("BASH_FUNC_{name}%%"))
        {
            self.add_script(body, 1);
        }
    }

    /// Returns whether the word is a path that had not been seen.
    fn add_path(&mut self, word: &[u8], role: Role) -> bool {
        if word.is_empty() || word.starts_with(b"-") || word.len() > MAX_PATH_BYTES {
            return false;
        }
        let path = Path::new(OsStr::from_bytes(word));
        let is_new = !self.paths.contains_key(path);
        let moved = self.state.directories.iter().map(|directory| directory.join(path));
        for path in moved.chain([path.to_owned()]) {
            let known = self.paths.entry(path).or_default();
            *known = role.max(*known);
        }
        is_new
    }

    fn add_script(&mut self, mut rest: &[u8], depth: usize) {
        let mut word = Vec::new();
        let mut quote = None;
        self.state.start_command();
        while let Some(&byte) = rest.split_off_first() {
            match (byte, quote) {
                (b'\'' | b'"', None) => quote = Some(byte),
                _ if quote == Some(byte) => quote = None,
                (b'\\', None | Some(b'"')) => word.extend(rest.split_off_first()),
                (b'$', None | Some(b'"'))
                    if let Some((name, default)) = take_variable(&mut rest) =>
                {
                    let value = (self.find_variable)(name).filter(|value| !value.is_empty());
                    word.extend(value.unwrap_or(default));
                }
                (b'~', None) if word.is_empty() => {
                    word.extend((self.find_variable)("HOME").unwrap_or_default());
                }
                (_, None) if SEPARATORS.contains(&byte) => {
                    if !word.is_empty() {
                        self.add_word(&std::mem::take(&mut word), depth);
                    }
                    match byte {
                        b'>' if self.state.role.is_redirection() => self.state.role = Role::Append,
                        b'>' => self.state.role = Role::Write,
                        b';' | b'|' | b'\n' => self.state.start_command(),
                        b'&' if !self.state.role.is_redirection() => self.state.start_command(),
                        _ => {}
                    }
                }
                _ => word.push(byte),
            }
        }
        self.add_word(&word, depth);
    }
}

impl ShellState {
    fn start_command(&mut self) {
        self.has_program = false;
        if !self.role.is_redirection() {
            self.role = Role::Unknown;
        }
    }

    fn advance(&mut self, word: &[u8]) {
        let program = word.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let is_first = !std::mem::replace(&mut self.has_program, true);
        let role = std::mem::take(&mut self.role);
        match (&self.previous[..], word) {
            (_, b"." | b"source" | b"node") if is_first => self.role = Role::Code,
            (_, [b'-', ..]) if role == Role::Code => self.role = role,
            _ if INTERPRETERS.contains(&program) || program.starts_with(b"python") => {
                self.role = Role::Code
            }
            (b"tee", b"-a" | b"--append") => self.role = Role::Append,
            (b"cd", _) => {
                let target = PathBuf::from(OsStr::from_bytes(word));
                let nested = self.directories.last().map(|last| last.join(&target));
                self.directories = [target].into_iter().chain(nested).collect();
            }
            _ => {}
        }
        word.clone_into(&mut self.previous);
    }
}

/// Consumes `NAME`, `{NAME}` or `{NAME:-DEFAULT}` at the start of `text`, and returns both parts.
fn take_variable<'a>(text: &mut &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    let inner = text.strip_prefix(b"{");
    let start = inner.unwrap_or(text);
    let length = start.iter().take_while(|c| c.is_ascii_alphanumeric() || **c == b'_').count();
    let (name, mut rest) = start.split_at(length);
    let name = str::from_utf8(name).ok().filter(|name| !name.is_empty())?;
    let mut default = &[][..];
    if let Some(tail) = inner.and(rest.strip_prefix(b":-")) {
        (default, rest) = tail.split_at(tail.iter().position(|byte| *byte == b'}')?);
    }
    *text = if inner.is_some() { rest.strip_prefix(b"}")? } else { rest };
    Some((name, default))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Marks the targets of redirections with `>` or `>>`, and code with `*`.
    fn list(arguments: &[&str]) -> Vec<String> {
        let find = |name: &str| match name {
            "HOME" => Some(&b"/home/a"[..]),
            "DATA" => Some(&b"/my data"[..]),
            "PIECEWORK_INPUT_1" => Some(&b"value.csv"[..]),
            "BASH_FUNC_fit%%" => Some(&b"() { python fit.py; fit; }"[..]),
            _ => None,
        };
        let arguments = Vec::from_iter(arguments.iter().map(|word| word.as_bytes().to_vec()));
        let format = |(path, role): (PathBuf, Role)| {
            format!("{}{}", ["", "*", ">", ">>"][role as usize], path.display())
        };
        list_paths(&arguments, &find).into_iter().map(format).collect()
    }

    #[test]
    fn finds_paths_in_arguments_scripts_values_and_functions() {
        for (arguments, expected) in [
            (&["cat", "a b.txt"][..], "a b.txt"),
            (&["fit", "--config=c.toml"], "c.toml"),
            (&["true"], "value.csv"),
            (&["python3", "-m", "model.fit"], "*model/fit.py"),
            (&["sh", "-c", "python3 -m model"], "*model/__main__.py"),
            (&["sh", "-c", "cat<in|sort"], "in"),
            (&["sh", "-c", r#"cat "${DATA}"/'a b' c\ d"#], "/my data/a b"),
            (&["sh", "-c", r"cat c\ d"], "c d"),
            (&["sh", "-c", "sh ~/s.sh"], "*/home/a/s.sh"),
            (&["sh", "-c", "echo '$DATA'"], "$DATA"),
            (&["sh", "-c", r#"echo "$(cat nested)""#], "nested"),
            (&["sh", "-c", "fit"], "*fit.py"),
            (&["./fit", "./a"], "*./fit"),
            (&["./fit", "./a"], "./a"),
            (&["sed", "-i", "s/a/b/;", "in/a"], "in/a"),
            (&["/opt/python3.13", "-u", "fit.py"], "*fit.py"),
            (&["python3", "-m", "black", "a.py"], "a.py"),
            (&["python3", "-c", "import model"], "*model.py"),
            (&["sh", "-c", "true && . ./lib"], "*./lib"),
            (&["sh", "-c", "echo a 2>> log; cat b"], ">>log"),
            (&["sh", "-c", "echo a >log; cat b"], ">log"),
            (&["sh", "-c", "echo a | tee -a log"], ">>log"),
            (&["tee", "--append", "log"], ">>log"),
            (&["grep", ">", "a.fa"], "a.fa"),
            (&["python3", "-c", r#"open("data.csv", "r")"#], "data.csv"),
            (&["fit", "--in=a.csv,b.csv"], "a.csv"),
            (&["fit", "--in", "a.csv,b.csv"], "b.csv"),
            (&["fit", "@args.txt"], "args.txt"),
            (&["sh", "-c", "cd sub && cat f"], "sub/f"),
            (&["sh", "-c", "cd a; cd b; cat f"], "a/b/f"),
            (&["sh", "-c", "(cd a; true); (cd b; cat f)"], "b/f"),
            (&["sh", "-c", "cat ${UNSET:-cfg}/a"], "cfg/a"),
            (&["sh", "-c", "cat ${HOME:-cfg}/a"], "/home/a/a"),
            (&["sh", "-c", "echo a >log; cat b"], "b"),
        ] {
            let found = list(arguments);
            assert!(found.iter().any(|path| path == expected), "{arguments:?}: {found:?}");
        }
    }
}
