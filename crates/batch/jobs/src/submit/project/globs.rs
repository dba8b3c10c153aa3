//! Finds the files that the globs in a command stand for.

use std::path::Path;

use glob::{MatchOptions, Pattern, glob_with};

/// Returns the relative paths in `directory` that `word` matches, as in a shell. `command` is the
/// quoted command that has the word. The program may expand a glob itself, so quotes matter only
/// for a word without any name in it, which may be an operator or text.
pub(super) fn expand(directory: &Path, word: &str, command: &str) -> Vec<String> {
    let has_name = word.contains(|c: char| c.is_alphanumeric() || c == '/');
    if !word.contains(['*', '?', '['])
        || word.starts_with('/')
        || !(has_name || is_unquoted(word, command))
    {
        return Vec::new();
    }
    let pattern = format!("{}/{word}", Pattern::escape(&directory.to_string_lossy()));
    let options = MatchOptions { require_literal_leading_dot: true, ..MatchOptions::new() };
    let matches = glob_with(&pattern, options).into_iter().flatten().flatten();
    matches.filter_map(|path| Some(path.strip_prefix(directory).ok()?.to_str()?.into())).collect()
}

/// Returns whether a shell sees `word` as one of its own in `script`, or in that of an `sh -c` there.
fn is_unquoted(word: &str, script: &str) -> bool {
    let words = shlex::split(script).unwrap_or_default();
    let is_own = words.iter().any(|other| other.trim_end_matches([';', '|', '&', ')']) == word);
    (is_own && script.contains(&format!(" {word}")) && !script.contains("(("))
        || words.windows(2).any(|pair| pair[0] == "-c" && is_unquoted(word, &pair[1]))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_glob_names_what_a_shell_would_match() {
        let directory = tempfile::Builder::new().prefix("[a]").tempdir().unwrap();
        fs::create_dir(directory.path().join("data")).unwrap();
        for name in ["data/a.csv", "data/b.log", "data/.hidden", "top"] {
            fs::write(directory.path().join(name), "").unwrap();
        }
        for (command, word, expected) in [
            ("cat data/*", "data/*", "data/a.csv data/b.log"),
            ("fit 'data/*.l?g'", "data/*.l?g", "data/b.log"),
            ("cat */[a].csv", "*/[a].csv", "data/a.csv"),
            ("du *", "*", "data top"),
            ("expr 2 '*' 3", "*", ""),
            ("sh -c 'du *; ls'", "*", "data top"),
            ("echo \"2 * 3\"; ls", "*", ""),
            ("echo $((2 * 3))", "*", ""),
            ("[ -e top ]", "[", ""),
        ] {
            assert_eq!(expand(directory.path(), word, command).join(" "), expected, "{command}");
        }
    }
}
