//! `piecework completion`: prints a completion script for a shell.

use std::io::{self, Write};

use anyhow::Context;
use clap::{Arg, Command};

use crate::cli::{generate::CompletionOptions, help};

pub fn execute(options: &CompletionOptions) -> anyhow::Result<()> {
    let mut visible = remove_hidden(help::build_command());
    // clap_complete panics if a write fails, so it gets a buffer.
    let mut script = Vec::new();
    clap_complete::generate(options.shell, &mut visible, "piecework", &mut script);
    match io::stdout().write_all(&script) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("cannot write the completion script"),
    }
}

/// clap_complete also offers hidden flags and subcommands. clap cannot remove them, so a command
/// that has any is built again.
fn remove_hidden(command: Command) -> Command {
    let command = command.mut_subcommands(remove_hidden);
    let has_hidden = command.get_arguments().any(Arg::is_hide_set)
        || command.get_subcommands().any(Command::is_hide_set);
    if !has_hidden {
        return command;
    }
    Command::new(command.get_name().to_owned())
        .about(command.get_about().cloned().unwrap_or_default())
        .version(env!("CARGO_PKG_VERSION"))
        .args(command.get_arguments().filter(|argument| !argument.is_hide_set()))
        .subcommands(command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()))
}
