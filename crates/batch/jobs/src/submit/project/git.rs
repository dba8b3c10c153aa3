//! Decides whether an upload includes the project's git repository.

use std::{fs, path::Path};

use piecework_client::untyped::Failure;
use piecework_snapshot::IGNORE_FILE;

/// Returns whether `git` starts a command of `script`, or a quoted command in it.
pub(super) fn is_used(script: &str) -> bool {
    let commands = script.split(['\n', ';', '&', '|', '(', ')', '`', '\'', '"']);
    commands.map(str::split_whitespace).any(|mut words| {
        let is_prefix =
            |word| ["if", "then", "else", "do", "!", "{", "exec", "shell"].contains(&word);
        let program = words.find(|word| !is_prefix(*word) && !word.contains('='));
        matches!(program, Some("git" | "@git"))
    })
}

/// Returns whether to add `.git` for a command that uses git. A rule of the user's comes first.
/// Fails if that would upload credentials.
pub(super) fn should_include(directory: &Path) -> Result<bool, Failure> {
    let rules = piecework_text::read(&directory.join(IGNORE_FILE)).unwrap_or_default();
    let rules = String::from_utf8_lossy(&rules);
    if rules.split(['\n', '\r']).any(|rule| rule.trim_matches(['!', '/', '*', ' ']) == ".git") {
        return Ok(false);
    }
    // This fails if `.git` is a file, which would lead to the original's index.
    let Ok(config) = fs::read_to_string(directory.join(".git/config")) else { return Ok(false) };
    let is_secret = |line: &str| {
        (line.contains("http") && line.contains('@'))
            || ["extraheader", "password", "token ="].iter().any(|key| line.contains(key))
    };
    if config.to_lowercase().lines().any(is_secret) {
        return Err(Failure::usage(format!(
            "the command uses git, but .git/config seems to hold credentials; add the line !.git \
             to {IGNORE_FILE} to upload them, or .git to run without the repository"
        )));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_counts() {
        for script in [
            "git log",
            "() {  git log\n}",
            "V = $(shell git log)",
            "v=$(git describe)",
            "sh -c 'A=1 git log'",
            "run(['git', 'a'])",
        ] {
            assert!(is_used(script), "{script}");
        }
        for script in ["echo 'install git first'", "clone git@example.com:a"] {
            assert!(!is_used(script), "{script}");
        }
    }

    #[test]
    fn credentials_need_a_rule() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        fs::create_dir(path.join(".git")).unwrap();
        fs::write(path.join(".git/config"), "url = git@example.com:a").unwrap();
        assert!(should_include(path).unwrap());
        fs::write(path.join(".git/config"), "url = https://user:secret@example.com/a").unwrap();
        assert!(should_include(path).is_err());
        for (rule, is_uploaded) in [(".git/", false), ("!.git", true)] {
            fs::write(path.join(IGNORE_FILE), rule).unwrap();
            assert!(!should_include(path).unwrap());
            let scan = piecework_snapshot::scan(path, &Default::default()).unwrap();
            assert_eq!(scan.selection.find(Path::new(".git/config")).is_some(), is_uploaded);
        }
    }
}
