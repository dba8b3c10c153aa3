//! Joins the user's command line and the suggested arguments.

use piecework_explain::{Argument, text::neutralize};
use piecework_jobs::build::preview::quote;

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
    let mut line = Vec::from_iter(words.iter().map(|word| match may_hold_credentials(word) {
        true => "<URL>".to_owned(),
        false => quote(word),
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
