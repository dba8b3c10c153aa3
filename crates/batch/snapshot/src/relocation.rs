//! How an item's directory stands in for the client's (ADR 0061).
//!
//! Only the client can tell which paths lead into its directory, and only the runner knows where
//! the copy is.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

/// The variable that holds a [`Relocation`] as JSON. Items do not inherit it.
pub const VARIABLE: &str = "PIECEWORK_RELOCATION";
/// What can precede a path in an option, a list or a script.
const OPENERS: &str = " \t\n;&|<>([{`=,:@!";
/// The most separators that are tried as the end of one path.
const MAX_NAME_ENDS: usize = 32;
const QUOTES: [char; 2] = ['\'', '"'];

/// The client's instructions to the runner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Relocation {
    /// The absolute paths by which the command and its variables name the uploaded directory.
    pub spellings: BTreeSet<String>,
    /// The paths that start with a spelling but stay as they are, such as a virtual environment.
    pub exceptions: BTreeSet<String>,
    /// The names of the variables to relocate, besides the arguments.
    pub variables: BTreeSet<String>,
    /// The canonical directories from which Python would import instead of from the copy.
    pub import_roots: BTreeSet<PathBuf>,
    /// The relative directories that exist on the client for collected files.
    pub directories: BTreeSet<PathBuf>,
    /// The links that leave the directory, and so are not in its snapshot, with absolute targets.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<PathBuf, PathBuf>,
}

impl Relocation {
    /// Replaces the uploaded directory with `copy` in each path of `text`.
    pub fn apply(&self, text: &str, copy: &str) -> String {
        let mut result = String::new();
        let mut done = 0;
        for start in find_path_starts(text) {
            let rest = &text[start..];
            let matches = |prefix: &&String| rest.strip_prefix(*prefix).is_some_and(is_name_end);
            if let Some(spelling) = self.spellings.iter().rfind(matches)
                && start >= done
                && self.exceptions.iter().rfind(matches) < Some(spelling)
            {
                result.extend([&text[done..start], copy]);
                done = start + spelling.len();
            }
        }
        result + &text[done..]
    }

    /// Returns the relative paths that `text` may name through the uploaded directory. A name can
    /// contain separators such as spaces, so each possible end gives one path.
    pub fn list_paths(&self, text: &str) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        // No argument or variable can contain this marker.
        for rest in self.apply(text, "\0").split("\0/").skip(1) {
            let rest = rest.trim_start_matches('/');
            let offsets = rest.char_indices().map(|(offset, _)| offset).chain([rest.len()]);
            let is_end = |after: &str| is_name_end(after) && !after.starts_with('/');
            let ends = offsets.skip(1).filter(|&end| is_end(&rest[end..]));
            paths.extend(ends.take(MAX_NAME_ENDS).map(|end| PathBuf::from(&rest[..end])));
        }
        paths
    }
}

/// Returns the byte offsets of the absolute paths in an argument, a variable or a script.
pub fn find_path_starts(text: &str) -> impl Iterator<Item = usize> {
    text.match_indices('/').map(|(offset, _)| offset).filter(|&offset| {
        let (before, path) = text.split_at(offset);
        let word = before.rsplit(|character| OPENERS.contains(character)).next();
        let word = word.unwrap_or_default().trim_end_matches('/').trim_matches(QUOTES);
        let is_option = word.starts_with('-') && word[1..].chars().all(char::is_alphabetic);
        let is_python_string = matches!(word, "f" | "r") && before.ends_with(QUOTES);
        let is_url_host = before.ends_with(":/");
        (word.is_empty() || is_option || is_python_string)
            && !is_url_host
            && !path.starts_with("//")
    })
}

/// Returns whether a file name can end where `rest` starts.
pub fn is_name_end(rest: &str) -> bool {
    rest.chars().next().is_none_or(|next| OPENERS.contains(next) || "/'\")]}".contains(next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_each_reading_of_a_path() {
        let relocation = Relocation { spellings: ["/p".into()].into(), ..Relocation::default() };
        assert_eq!(
            relocation.list_paths("/p /q/a --out=/p/b/c d"),
            ["b/c", "b/c d"].map(PathBuf::from)
        );
    }

    #[test]
    fn replaces_only_whole_paths() {
        let relocation = Relocation {
            spellings: ["/p".into()].into(),
            exceptions: ["/p/.venv".into()].into(),
            ..Relocation::default()
        };
        for text in ["/p", "--in=/p/a", "-I/p", "/p/a:/p", "cd '/p'; x >/p/é", "file:///p", "f'/p'"]
        {
            assert_eq!(relocation.apply(text, "/copy"), text.replace("/p", "/copy"));
        }
        for text in ["/p2", "/p.old", "/a/p", "./p", "s3://p/a", "\"$A\"/p", "${A}/p", "/p/.venv/a"]
        {
            assert_eq!(relocation.apply(text, "/copy"), text);
        }
    }
}
