//! Catches command lines that would not get the items which their author expects.

use piecework_client::untyped::{Failure, Reporter};
use piecework_explain::{Argument, text::neutralize};
use piecework_jobs::command::{
    build::build,
    caller::{Caller, StdinKind},
    has_placeholder,
    sources::{Grid, Source},
    spec::{CommandSpec, PolicySpec},
};
use piecework_manifests::command_line::{format_command, hide_values};

/// Says that input files are not read when the Jobs of `--after` have ended, but now.
pub fn warn_about_early_read(spec: &CommandSpec, reporter: &dyn Reporter) {
    let PolicySpec { after, after_failure, after_any, .. } = &spec.policies;
    let jobs = [&after[..], after_failure, after_any].concat().join(" and job/");
    for source in spec.sources.iter().filter(|_| !jobs.is_empty()) {
        if let Source::Lines { file, .. } | Source::Rows { file, .. } = source {
            let file = if source.reads_stdin() { "standard input" } else { file };
            reporter.warn(&neutralize(&format!(
                "{file} is read now, not after job/{jobs}; if the list is still to be \
                 written, wait for it before you submit this Job"
            )));
        }
    }
}

/// Requires a choice between the two meanings of `ls | piecework run -- gzip {}`. `words` are the
/// user's arguments.
///
/// # Errors
///
/// Fails with both spellings if a command has piped input and a placeholder, but no source.
pub fn require_source(
    spec: &CommandSpec,
    caller: &Caller,
    words: &[String],
) -> Result<(), Failure> {
    if !spec.sources.is_empty() || !matches!(caller.stdin, StdinKind::Data | StdinKind::Empty) {
        return Ok(());
    }
    let sources = vec![Source::Lines { file: "-".into(), is_null_separated: false }];
    let trial = CommandSpec { sources, ..spec.clone() };
    let grid = Grid::load(&trial.sources, &|_| Ok(b"1".into()))?;
    if !has_placeholder(&trial, grid.as_ref()) {
        return Ok(());
    }
    let words = hide_values(words, &[]);
    let add =
        |option, value: &str| format_command(&words, &[Argument::Value(option, value.into())]);
    let for_each_line = match build(&trial, grid.as_ref(), caller, [0; 5]) {
        Ok(_) => add("--each-line", "-"),
        Err(failure) => format!("add --each-line - and correct this problem: {failure}"),
    };
    let mut unused = "@@".to_owned();
    while spec.command.iter().any(|word| word.contains(&unused)) {
        unused.push('@');
    }
    let once = match spec.replace {
        None => add("-I", &unused),
        Some(_) => format!("change the value of -I to {unused}"),
    };
    Err(Failure::usage(format!(
        "the command has piped input and a placeholder such as {{}}, but no option gives it items\n\
         To run it for each line of the input:\n  {for_each_line}\n\
         To run it once as it is written, name a placeholder that it does not use:\n  {once}"
    )))
}
