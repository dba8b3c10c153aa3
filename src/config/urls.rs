//! Refuses a URL in any option that takes a local path.

use std::ffi::{OsStr, OsString};

use clap::{
    Arg, Command,
    builder::ValueParser,
    error::{Error, ErrorKind},
};

/// An option takes a path if its value has one of these names.
const PATH_NAMES: [&str; 9] = [
    "DIR",
    "DIR[,DIR...]",
    "DRIVER=DIR",
    "FILE",
    "NAME=DIR",
    "NAME=SOURCE",
    "PATH",
    "PATTERN",
    "SRC:DST[:ro]",
];
/// The IDs of the arguments that name manifests, whose reader handles URLs.
const MANIFEST_IDS: [&str; 3] = ["files", "filename", "filenames"];

pub(super) fn is_url(value: &OsStr) -> bool {
    value.to_string_lossy().contains("://")
}

/// Runs before the real value parsers, some of which open their path.
pub(super) fn check(root: &Command, args: &[OsString]) -> Result<(), Error> {
    if !args.iter().any(|arg| is_url(arg)) {
        return Ok(());
    }
    let Ok(all) = keep_raw_values(root.clone()).try_get_matches_from(args) else { return Ok(()) };
    let mut command = root;
    let mut matches = &all;
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand(name).unwrap_or(command);
        matches = inner;
        for option in command.get_arguments().filter(|option| takes_path(option)) {
            let id = option.get_id().as_str();
            if matches.get_raw(id).into_iter().flatten().any(is_url) {
                let name = option.get_long().map_or(id.to_uppercase(), |long| format!("--{long}"));
                // The URL may contain a password.
                let message = format!(
                    "{name} takes a local path, not a URL; copy the files with another tool\n"
                );
                return Err(Error::raw(ErrorKind::ValueValidation, message).with_cmd(root));
            }
        }
    }
    Ok(())
}

/// Removes the value parsers of `command` and its subcommands.
pub(super) fn keep_raw_values(command: Command) -> Command {
    let command = command.mut_subcommands(keep_raw_values);
    command.mut_args(|flag| match flag.get_action().takes_values() {
        true => flag.value_parser(ValueParser::os_string()),
        false => flag,
    })
}

fn takes_path(option: &Arg) -> bool {
    let names = option.get_value_names().unwrap_or_default();
    names.iter().any(|name| PATH_NAMES.contains(&name.as_str()))
        && !MANIFEST_IDS.contains(&option.get_id().as_str())
}
