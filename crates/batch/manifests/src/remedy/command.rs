//! Joins the user's command line and the suggested arguments.

use piecework_explain::{Argument, text::neutralize};
use piecework_jobs::command::preview::quote;

use crate::{document::Document, fields::list_containers};

const HIDDEN_VALUE: &str = "=<VALUE>";

/// Replaces the values of `--var`, `--set` and `--env` that may be secret, as reports get logged.
pub fn hide_values(words: &[String], documents: &[Document]) -> Vec<String> {
    let names = documents.iter().flat_map(|each| {
        let images = list_containers(&each.object).filter_map(|each| each["image"].as_str());
        images.chain(each.namespace()).chain([each.name()])
    });
    let names = Vec::from_iter(names);
    let hide = |previous: &str, word: &str| {
        let (option, argument) = match word.starts_with("--") {
            true => word.split_once('=')?,
            false => (previous, word),
        };
        let (target, value) = argument.split_once('=')?;
        let is_public = matches!(value, "null" | "true" | "false")
            || value.parse::<u8>().is_ok()
            || (option == "--set" && target.ends_with("Policy"))
            || names.iter().any(|name| name.contains(value));
        (matches!(option, "--var" | "--set" | "--env" | "-e") && !is_public)
            .then(|| format!("{}{HIDDEN_VALUE}", &word[..word.len() - value.len() - 1]))
    };
    let previous = std::iter::once("").chain(words.iter().map(String::as_str));
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    previous
        .zip(&words[..end])
        .map(|(previous, word)| hide(previous, word).unwrap_or_else(|| word.clone()))
        .chain(words[end..].iter().cloned())
        .collect()
}

/// Formats a command for a POSIX shell. `words` follow the program's name.
///
/// Placeholders such as `<DIR>` are not quoted, so that a shell refuses an incomplete command.
pub fn format_command(words: &[String], arguments: &[Argument]) -> String {
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let mut arguments = Vec::from_iter(arguments);
    arguments.sort_by_key(|argument| match argument {
        Argument::File(_) => 0,
        Argument::Flag(_) => 1,
        Argument::Value(..) => 2,
        Argument::Input { .. } => 3,
    });
    let added = arguments.into_iter().map(|argument| match argument {
        Argument::File(path) => quote(path),
        Argument::Flag(flag) => (*flag).to_owned(),
        Argument::Value(option, value) => format!("{option} {}", quote(value)),
        Argument::Input { option, name, placeholder } => {
            format!("{option} {}=<{placeholder}>", quote(name))
        }
    });
    let mut line = Vec::from_iter(words.iter().map(|word| match word.strip_suffix(HIDDEN_VALUE) {
        _ if may_hold_credentials(word) => "<URL>".to_owned(),
        Some(name) => quote(name) + HIDDEN_VALUE,
        None => quote(word),
    }));
    line.splice(end..end, added);
    neutralize(&format!("piecework {}", line.join(" ")))
}

fn may_hold_credentials(word: &str) -> bool {
    (word.starts_with("http://") || word.starts_with("https://")) && word.contains(['@', '?'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_values_that_may_be_secret() {
        let words = ["--var", "A=x=y", "--set=secret:b=x", "--var", "N=2"].map(String::from);
        assert_eq!(
            format_command(&hide_values(&words, &[]), &[]),
            "piecework --var A=<VALUE> --set=secret:b=<VALUE> --var N=2"
        );
    }

    #[test]
    fn hides_variables_but_not_the_arguments_of_a_program() {
        let words = ["-e", "A=x", "--", "grep", "-e", "A=x"].map(String::from);
        assert_eq!(hide_values(&words, &[]).join(" "), "-e A=<VALUE> -- grep -e A=x");
    }

    #[test]
    fn quotes_everything_but_placeholders_and_hides_credentials() {
        let words = ["run", "my job.yaml", "https://host/a?token=x"].map(String::from);
        let arguments = [
            Argument::input("--secret", "$(id)", "DIR"),
            Argument::ADAPT,
            Argument::File("it's.yaml".into()),
        ];
        assert_eq!(
            format_command(&words, &arguments),
            r"piecework run 'my job.yaml' <URL> 'it'\''s.yaml' --adapt --secret '$(id)'=<DIR>"
        );
    }
}
