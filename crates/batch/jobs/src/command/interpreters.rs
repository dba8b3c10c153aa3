//! Recognizes the arguments that a program runs as code, where quoting cannot protect a value.

const SHELLS: [&str; 9] = ["sh", "bash", "dash", "ash", "ksh", "zsh", "fish", "csh", "tcsh"];
const AWKS: [&str; 4] = ["awk", "gawk", "mawk", "nawk"];
/// Commands that run their arguments as shell code.
const EVALUATORS: [&str; 2] = ["eval", "trap"];
/// Programs that pass the value of `-c` to a shell.
const SHELL_WRAPPERS: [&str; 4] = ["su", "runuser", "flock", "script"];
/// Programs that run the rest of their arguments as a command.
const PREFIXES: [&str; 8] = ["env", "sudo", "timeout", "nice", "nohup", "exec", "xargs", "busybox"];

/// Returns whether the word after `words` is the script of a command such as `sh -c`.
pub(super) fn expects_script(words: &[String]) -> bool {
    find_options(words, &SHELLS, &['o', 'O']).is_some_and(|options| {
        options.iter().any(|option| !option.starts_with("--") && option.contains('c'))
    })
}

/// Returns whether a program such as `ssh` passes the word after `words` to a shell.
pub(super) fn forwards_to_shell(words: &[String]) -> bool {
    runs_any(words, &["ssh"])
        || (runs_any(words, &SHELL_WRAPPERS) && words.last().is_some_and(|word| word == "-c"))
}

/// Returns whether the command that starts with `words` runs its arguments as shell code.
pub(super) fn evaluates_arguments(words: &[String]) -> bool {
    let is_prefix = |word: &&String| word.contains('=') || *word == "command" || *word == "builtin";
    words.iter().find(|word| !is_prefix(word)).is_some_and(|word| EVALUATORS.contains(&&**word))
}

/// Returns whether the word after `words` is an awk program, unless it is an option.
pub(super) fn expects_awk_program(words: &[String]) -> bool {
    let options = find_options(words, &AWKS, &['v', 'F', 'f']);
    options.is_some_and(|options| !options.contains(&"-f")) && runs_any(words, &AWKS)
}

/// Returns whether the command that starts with `words` may hide variables from its program.
pub(super) fn may_clear_variables(words: &[String]) -> bool {
    runs_any(words, &["env", "sudo", "exec"])
}

/// Returns whether the command that starts with `words` runs one of `programs`.
fn runs_any(words: &[String], programs: &[&str]) -> bool {
    let mut names =
        words.iter().filter(|word| !word.contains('=')).filter_map(|word| word.rsplit('/').next());
    let Some(first) = names.next() else { return false };
    programs.contains(&first)
        || (PREFIXES.contains(&first) && names.any(|name| programs.contains(&name)))
}

/// Returns the options of one of `programs` if the word after `words` is its first operand.
fn find_options<'a>(
    words: &'a [String],
    programs: &[&str],
    with_value: &[char],
) -> Option<Vec<&'a str>> {
    let is_program = |word: &String| programs.contains(&word.rsplit('/').next().unwrap_or(""));
    let mut rest = words[words.iter().rposition(is_program)? + 1..].iter();
    let mut options = Vec::new();
    while let Some(word) = rest.next() {
        if word.strip_prefix(['-', '+'])?.ends_with(with_value) {
            rest.next()?;
        }
        options.push(word.as_str());
    }
    Some(options)
}
