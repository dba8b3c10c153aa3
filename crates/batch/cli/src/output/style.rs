//! The colours of all commands. They mark labels and states, and never carry information.

use console::Style;
use piecework_client::untyped::{ERROR_LABEL, HELP_LABEL, WARNING_LABEL};
use piecework_explain::text::TRY_LABEL;

/// The style of a table's header, and of a title.
pub const HEADER: Style = Style::new().bold();
const BAD: Style = Style::new().red().bold();
const DOUBTFUL: Style = Style::new().yellow();
const ADVICE: Style = Style::new().cyan().bold();

const LABELS: [(&str, Style); 4] = [
    (ERROR_LABEL, BAD),
    (WARNING_LABEL, DOUBTFUL.bold()),
    (HELP_LABEL, ADVICE),
    (TRY_LABEL, ADVICE),
];

/// Returns the style of the state of a Job, an item or a check, in upper or lower case.
pub fn find_state_style(state: &str) -> Option<Style> {
    Some(match state.to_lowercase().as_str() {
        "complete" | "completed" | "succeeded" | "ok" => Style::new().green(),
        "failed" | "failure" => BAD,
        "waiting" | "suspended" | "cancelled" | "interrupted" | "warning" => DOUBTFUL,
        "running" => Style::new().cyan(),
        "skipped" => Style::new().dim(),
        _ => return None,
    })
}

/// Returns `text` with the escape sequences of `style`, wherever it is printed.
pub fn apply(style: Style, text: &str) -> String {
    style.force_styling(true).apply_to(text).to_string()
}

/// Colours the label at the start of each line, and the state in a line such as `job/a failed`.
pub fn paint(text: &str) -> String {
    let paint_line = |line: &str| match find_label(line).or_else(|| find_job_state(line)) {
        Some((start, word, style)) => {
            format!("{}{}{}", &line[..start], apply(style, word), &line[start + word.len()..])
        }
        None => line.to_owned(),
    };
    text.split_inclusive('\n').map(paint_line).collect()
}

/// Returns the offset, text and style of the line's label.
fn find_label(line: &str) -> Option<(usize, &str, Style)> {
    let text = line.trim_start();
    let (label, style) = LABELS.into_iter().find(|(label, _)| text.starts_with(label))?;
    Some((line.len() - text.len(), label.trim_end(), style))
}

/// Like [`find_label`], for the state that follows the name of a Job.
fn find_job_state(line: &str) -> Option<(usize, &str, Style)> {
    let (title, rest) = line.split_once(' ')?;
    let rest = ["is ", "was "].iter().find_map(|verb| rest.strip_prefix(verb)).unwrap_or(rest);
    let state = rest.split([' ', ':', '\n']).next()?;
    let is_job = title.starts_with("job/") || title.starts_with("job.batch/");
    Some((line.len() - rest.len(), state, find_state_style(state).filter(|_| is_job)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paints_only_labels_and_the_states_of_jobs() {
        for (text, expected) in [
            ("error: a\n  help: b\n", "<31><1>error:<0> a\n  <36><1>help:<0> b\n"),
            ("job/a failed: 1 failed", "job/a <31><1>failed<0>: 1 failed"),
            ("job.batch/a is running\n", "job.batch/a is <36>running<0>\n"),
            ("job/a created", "job/a created"),
            ("    | error: a program's own", "    | error: a program's own"),
            ("it failed", "it failed"),
        ] {
            let parts = Vec::from_iter(paint(text).split("\x1b[").map(str::to_owned));
            let marked = parts[1..].iter().map(|part| format!("<{}", part.replacen('m', ">", 1)));
            assert_eq!(parts[0].clone() + &marked.collect::<String>(), expected);
        }
    }
}
