//! Groups the subcommands in the top-level help, which clap can only print as one list.

use clap::{Command, CommandFactory};

use super::Arguments;

const GROUPS: [(&str, &[&str]); 5] = [
    ("Run Jobs", &["run", "submit", "rerun", "trigger"]),
    ("Inspect Jobs", &["ui", "wait", "why", "logs", "history", "top"]),
    ("Control Jobs", &["suspend", "resume", "cancel"]),
    ("Manage objects and images", &["get", "describe", "apply", "delete", "image"]),
    ("Operate a server", &["server", "agent", "controllers", "token", "kubeconfig", "store"]),
];

/// Returns the definition of [`Arguments`] with its subcommands grouped by task.
pub fn build_command() -> Command {
    let command = Arguments::command();
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let width = command.get_subcommands().map(|sub| sub.get_name().len()).max().unwrap_or(0);
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        template += &format!("\n{header}{title}:{header:#}\n");
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let (name, about) = (subcommand.get_name(), subcommand.get_about().unwrap_or_default());
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}\n");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_every_subcommand_once() {
        let help = build_command().render_help().to_string();
        for name in Arguments::command().get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
    }
}
