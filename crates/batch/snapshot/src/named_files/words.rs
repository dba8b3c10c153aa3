//! Finds the words of a command that may be paths.
//!
//! This follows the quotes and plain variables of a shell, and nothing else. A word that is no file
//! does no harm, so every argument is also read as a script, in case it is that of `sh -c`.

use std::{collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt, path::PathBuf};

/// How often a quoted word is split again, as for `sh -c 'cat "$(ls a)"'`.
const MAX_NESTING: usize = 3;
const MAX_PATH_BYTES: usize = 4096;
const SEPARATORS: &[u8] = b" \t\n;&|<>()`";
/// Holds an item's value. With several values, `_1`, `_2` and so on follow.
const INPUT_VARIABLE: &str = "PIECEWORK_INPUT";

/// The paths that a command may name, each with whether output is redirected to it.
pub type NamedPaths = BTreeMap<PathBuf, bool>;

/// Searches the `arguments`, the item's values and the exported bash functions that they call.
/// `find_variable` looks in the command's environment.
pub fn list_paths<'a>(
    arguments: &[Vec<u8>],
    find_variable: &dyn Fn(&str) -> Option<&'a [u8]>,
) -> NamedPaths {
    let mut search = Search { find_variable, paths: NamedPaths::new() };
    arguments.iter().for_each(|argument| search.add_word(argument, false, 0));
    let numbered = (1..).map_while(|number| find_variable(&format!("{INPUT_VARIABLE}_{number}")));
    for value in numbered.chain(find_variable(INPUT_VARIABLE)) {
        search.add_word(value, false, MAX_NESTING);
    }
    search.paths
}

struct Search<'a, 'b> {
    find_variable: &'b dyn Fn(&str) -> Option<&'a [u8]>,
    paths: NamedPaths,
}

impl Search<'_, '_> {
    fn add_word(&mut self, word: &[u8], is_output: bool, depth: usize) {
        let value = word.iter().position(|byte| *byte == b'=').map(|end| &word[end + 1..]);
        let is_new = self.add_path(word, is_output);
        value.inspect(|value| _ = self.add_path(value, false));
        if depth < MAX_NESTING && word.iter().any(|byte| SEPARATORS.contains(byte)) {
            self.add_script(word, depth + 1);
        } else if is_new
            && let Ok(name) = str::from_utf8(word)
            && let Some(body) = (self.find_variable)(&format!("BASH_FUNC_{name}%%"))
        {
            self.add_script(body, 1);
        }
    }

    /// Returns whether the word is a path that had not been seen.
    fn add_path(&mut self, word: &[u8], is_output: bool) -> bool {
        if word.is_empty() || word.starts_with(b"-") || word.len() > MAX_PATH_BYTES {
            return false;
        }
        let count = self.paths.len();
        *self.paths.entry(OsString::from_vec(word.to_vec()).into()).or_default() |= is_output;
        self.paths.len() > count
    }

    fn add_script(&mut self, mut rest: &[u8], depth: usize) {
        let mut word = Vec::new();
        let mut quote = None;
        let mut is_output = false;
        while let Some(&byte) = rest.split_off_first() {
            match (byte, quote) {
                (b'\'' | b'"', None) => quote = Some(byte),
                _ if quote == Some(byte) => quote = None,
                (b'\\', None | Some(b'"')) => word.extend(rest.split_off_first()),
                (b'$', None | Some(b'"')) if let Some(name) = take_variable_name(&mut rest) => {
                    word.extend((self.find_variable)(name).unwrap_or_default());
                }
                (b'~', None) if word.is_empty() => {
                    word.extend((self.find_variable)("HOME").unwrap_or_default());
                }
                (_, None) if SEPARATORS.contains(&byte) => {
                    if !word.is_empty() {
                        self.add_word(&std::mem::take(&mut word), is_output, depth);
                        is_output = false;
                    }
                    is_output |= byte == b'>';
                }
                _ => word.push(byte),
            }
        }
        self.add_word(&word, is_output, depth);
    }
}

/// Consumes `NAME` or `{NAME}` at the start of `text`.
fn take_variable_name<'a>(text: &mut &'a [u8]) -> Option<&'a str> {
    let inner = text.strip_prefix(b"{");
    let start = inner.unwrap_or(text);
    let length = start.iter().take_while(|c| c.is_ascii_alphanumeric() || **c == b'_').count();
    let (name, rest) = start.split_at(length);
    let name = str::from_utf8(name).ok().filter(|name| !name.is_empty())?;
    *text = if inner.is_some() { rest.strip_prefix(b"}")? } else { rest };
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Marks the targets of redirections with `>`.
    fn list(arguments: &[&str]) -> Vec<String> {
        let find = |name: &str| match name {
            "HOME" => Some(&b"/home/a"[..]),
            "DATA" => Some(&b"/my data"[..]),
            "PIECEWORK_INPUT_1" => Some(&b"value.csv"[..]),
            "BASH_FUNC_fit%%" => Some(&b"() { python fit.py; fit; }"[..]),
            _ => None,
        };
        let arguments = Vec::from_iter(arguments.iter().map(|word| word.as_bytes().to_vec()));
        let format = |(path, is_output): (PathBuf, bool)| {
            format!("{}{}", if is_output { ">" } else { "" }, path.display())
        };
        list_paths(&arguments, &find).into_iter().map(format).collect()
    }

    #[test]
    fn finds_paths_in_arguments_scripts_values_and_functions() {
        for (arguments, expected) in [
            (&["cat", "a b.txt"][..], "a b.txt"),
            (&["fit", "--config=c.toml"], "c.toml"),
            (&["true"], "value.csv"),
            (&["sh", "-c", "cat<in|sort"], "in"),
            (&["sh", "-c", r#"cat "${DATA}"/'a b' c\ d"#], "/my data/a b"),
            (&["sh", "-c", r"cat c\ d"], "c d"),
            (&["sh", "-c", "sh ~/s.sh"], "/home/a/s.sh"),
            (&["sh", "-c", "echo '$DATA'"], "$DATA"),
            (&["sh", "-c", r#"echo "$(cat nested)""#], "nested"),
            (&["sh", "-c", "fit"], "fit.py"),
            (&["sh", "-c", "echo a 2>> log; cat b"], ">log"),
            (&["sh", "-c", "echo a >log; cat b"], "b"),
        ] {
            let found = list(arguments);
            assert!(found.iter().any(|path| path == expected), "{arguments:?}: {found:?}");
        }
    }
}
