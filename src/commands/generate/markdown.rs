//! Renders docs/reference/cli.md.

use clap::{Arg, Command};

use super::NOTICE;
use crate::cli::help::{GROUPS, HelpText, Paragraph, list_commands};

pub fn render(root: &Command) -> String {
    let mut page = format!(
        "# Command line\n\n{NOTICE}\n\n\
         `piecework COMMAND --help` and the man pages have the same text.\n\n\
         | Task | Commands |\n|---|---|\n"
    );
    for (title, names) in GROUPS {
        let links: Vec<_> =
            names.iter().map(|name| format!("[`{name}`](#piecework-{name})")).collect();
        page += &format!("| {title} | {} |\n", links.join(", "));
    }
    let common: Vec<_> = root.get_arguments().collect();
    page += &render_arguments("Options of every command", &common);
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    for command in names.filter_map(|name| root.find_subcommand(name)).flat_map(list_commands) {
        page += &render_command(command, &common);
    }
    page
}

fn render_command(command: &Command, common: &[&Arg]) -> String {
    let name = command.get_bin_name().unwrap_or_default();
    let level = "#".repeat(name.split(' ').count());
    let help = HelpText::extract(command);
    let mut section = format!("\n{level} {name}\n\n```text\n{}\n```\n", help.usage);
    for paragraph in &help.paragraphs {
        section += &match paragraph {
            Paragraph::Prose(text) => format!("\n{}\n", quote_literals(text)),
            Paragraph::Preformatted(text) => format!("\n```text\n{text}\n```\n"),
        };
    }
    section += &format!("\nExamples:\n\n```sh\n{}\n```\n", help.examples.join("\n"));

    let mut groups = vec![("Arguments", Vec::new()), ("Options", Vec::new())];
    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set());
    for argument in arguments.filter(|argument| !common.contains(argument)) {
        let default = if argument.is_positional() { "Arguments" } else { "Options" };
        let heading = argument.get_help_heading().unwrap_or(default);
        match groups.iter_mut().find(|(title, _)| *title == heading) {
            Some((_, members)) => members.push(argument),
            None => groups.push((heading, vec![argument])),
        }
    }
    for (heading, members) in groups.iter().filter(|(_, members)| !members.is_empty()) {
        section += &render_arguments(heading, members);
    }
    section
}

fn render_arguments(heading: &str, arguments: &[&Arg]) -> String {
    let mut list = format!("\n**{heading}**\n\n");
    for argument in arguments {
        let short = argument.get_short().filter(|_| argument.get_long().is_some());
        let short = short.map(|letter| format!("-{letter}, ")).unwrap_or_default();
        list += &format!("- `{short}{argument}`: {}\n", describe(argument));
    }
    list
}

fn describe(argument: &Arg) -> String {
    let help = argument.get_long_help().or(argument.get_help()).unwrap_or_default().to_string();
    let help = help.replace(" (see a summary with '-h')", "").replace("\n\n", " ");
    let (help, variable) = help.split_once(" [env: ").unwrap_or((&help, ""));
    let mut text = match help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default")) {
        Some((summary, default)) => quote_literals(&format!("{summary}. Default{default}.")),
        None => quote_literals(&format!("{}.", help.trim_end_matches('.'))),
    };
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let names: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !names.is_empty() {
            text += &format!(" Values: `{}`.", names.join("`, `"));
        }
        let defaults: Vec<_> =
            argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        let default = defaults.join(",");
        if !default.is_empty() {
            text += &format!(" Default: `{default}`.");
        }
    }
    if let Some(variable) = variable.strip_suffix(']') {
        text += &format!(" Variable: `{variable}`.");
    }
    text
}

/// Puts backticks around the flags, paths and other words that Markdown would alter.
fn quote_literals(text: &str) -> String {
    let quote = |word: &str| {
        let core =
            word.trim_start_matches('(').trim_end_matches([' ', '\n', '.', ',', ';', ':', ')']);
        if core.starts_with('-') || core.contains(['<', '[', '*', '_', '$', '~', '/', '"', '\\']) {
            word.replacen(core, &format!("`{core}`"), 1)
        } else {
            word.to_owned()
        }
    };
    let spans = text.split('`').enumerate().map(|(index, span)| match index % 2 {
        0 => span.split_inclusive([' ', '\n']).map(quote).collect::<String>(),
        _ => format!("`{span}`"),
    });
    spans.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_literals_outside_code_spans() {
        assert_eq!(
            quote_literals("Like --all, with `a --b` or A<B (~/.kube)."),
            "Like `--all`, with `a --b` or `A<B` (`~/.kube`)."
        );
    }
}
