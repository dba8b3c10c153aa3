//! Reads the flags of long-running commands from `PIECEWORK_*` variables and a TOML file.
//!
//! A subcommand opts in by including [`ConfigFlags`](crate::cli::config::ConfigFlags). Its settings
//! are appended to the command line as flags, so the clap definitions remain the only schema.
//! clap's own `env` support cannot rank a file below the variables, and it counts a switch that is
//! set to false as present. See docs/reference/configuration.md.

mod environment;
mod file;
mod resolver;
mod setting;
#[cfg(test)]
mod tests;
mod urls;

use std::{ffi::OsString, io::Write, path::PathBuf};

use anyhow::Context;
use clap::{Command, FromArgMatches, error::ErrorKind};

pub use self::{environment::Environment, file::read_text};
use self::{
    resolver::Resolver,
    setting::{Setting, Source},
};
use crate::{
    cli::{
        self, Arguments, build_ignored_flag_warnings,
        config::{LogFormat, find_key, to_variable_name},
    },
    client::print_note,
    process::logging::format_json_line,
};

/// The setting that temporary servers share with `piecework server`.
const ENGINE_KEY: &str = "images-from";

/// An invalid flag, variable or configuration file, or a request for the help or the version.
#[derive(Debug)]
pub struct UsageError {
    error: clap::Error,
    format: LogFormat,
}

impl UsageError {
    /// Prints the message in the requested log format and exits.
    pub fn exit(&self) -> ! {
        match self.format {
            _ if !self.error.use_stderr() => self.error.exit(),
            LogFormat::Text => print_note(self.error.to_string().trim_end()),
            LogFormat::Json => {
                let line =
                    format_json_line(tracing::Level::ERROR, &resolver::summarize(&self.error));
                let _ = std::io::stderr().write_all(line.as_bytes());
            }
        }
        std::process::exit(self.error.exit_code())
    }
}

/// Parses `args`, which start with the program name, and adds the settings in `environment`.
///
/// # Errors
///
/// Fails with a message that names the flag, the variable, or the file and line at fault.
pub fn parse(
    command: Command,
    args: Vec<OsString>,
    environment: &Environment,
) -> Result<Arguments, UsageError> {
    let subcommand = args.iter().skip(1).find(|word| !word.as_encoded_bytes().starts_with(b"-"));
    let builds_job = subcommand.is_some_and(|name| name == "run" || name == "submit");
    let mut resolver = Resolver::new(&command, args, environment);
    let parsed = resolver.parse(command).and_then(|matches| {
        let mut arguments = Arguments::from_arg_matches(&matches)?;
        apply_engine_setting(&mut arguments.command, environment).map_err(|error| {
            clap::Error::raw(ErrorKind::ValueValidation, format!("{error:#}\n"))
        })?;
        arguments.warnings.append(&mut resolver.warnings);
        arguments.warnings.extend(build_ignored_flag_warnings(&matches));
        Ok(arguments)
    });
    let parsed = if builds_job { parsed.map_err(cli::habits::explain) } else { parsed };
    parsed.map_err(|error| UsageError { error, format: resolver.find_log_format() })
}

/// Gives a temporary server the `images-from` of the user's other servers, so that a name means
/// the same image on all of them.
fn apply_engine_setting(
    command: &mut cli::Command,
    environment: &Environment,
) -> anyhow::Result<()> {
    let engine = match command {
        cli::Command::Run(options) => &mut options.temporary.engine.images_from,
        cli::Command::Rerun(options) => &mut options.temporary.engine.images_from,
        cli::Command::With(options) => &mut options.engine.images_from,
        _ => return Ok(()),
    };
    let setting = match environment.get(ENGINE_KEY) {
        _ if engine.is_some() => None,
        Some(value) => {
            Some(Setting { key: ENGINE_KEY.into(), source: Source::Variable(value.into()) })
        }
        None => {
            file::load(None, "server", environment)?.into_iter().find(|each| each.key == ENGINE_KEY)
        }
    };
    if let Some(setting) = setting {
        let parsed = setting.as_str().unwrap_or_default().parse();
        *engine = Some(parsed.with_context(|| setting.describe_invalid())?);
    }
    Ok(())
}

/// Returns the data directory that the variables or the file configure for `subcommand`.
///
/// # Errors
///
/// Fails if the file is unreadable or not TOML, or if its `data-dir` is misspelled or not a path.
pub fn find_data_dir(
    subcommand: &str,
    environment: &Environment,
) -> anyhow::Result<Option<PathBuf>> {
    const KEY: &str = "data-dir";
    if let Some(directory) = environment.get(KEY) {
        let name = to_variable_name(KEY);
        anyhow::ensure!(!urls::is_url(directory), "{name} takes a local path, not a URL");
        return Ok(Some(directory.into()));
    }
    let settings = file::load(None, subcommand, environment)?;
    // Only the server checks the other keys, but this one would select the wrong directory.
    let is_misspelled = |key: &str| key != KEY && strsim::damerau_levenshtein(key, KEY) <= 2;
    if let Some(setting) = settings.iter().find(|setting| is_misspelled(&setting.key)) {
        anyhow::bail!("{setting}: unknown key `{}`; did you mean `{KEY}`?", setting.key);
    }
    settings.iter().find(|setting| setting.key == KEY).map(Setting::to_path).transpose()
}

/// Returns whether `subcommand` has a file with settings, or one that is broken. `images-from` does
/// not count, because it is also for users who start no server themselves.
pub fn has_file(subcommand: &str, environment: &Environment) -> bool {
    let settings = file::load(None, subcommand, environment);
    !settings.is_ok_and(|settings| settings.iter().all(|setting| setting.key == ENGINE_KEY))
}

/// Returns the group in root's `server.toml`, if that file is readable and configures a team server.
pub fn find_host_team() -> Option<String> {
    let text = read_text("/etc/piecework/server.toml".as_ref()).ok()?;
    Some(text.parse::<toml::Table>().ok()?.get("team")?.as_str()?.into())
}

/// Returns the keys that `subcommand` accepts, which are none unless it has `--config`.
fn list_keys(subcommand: &Command) -> Vec<&str> {
    let keys: Vec<_> = subcommand.get_arguments().filter_map(find_key).collect();
    if keys.contains(&"config") { keys } else { Vec::new() }
}

/// Returns the element of `keys` that most resembles `unknown`, if any is similar.
fn suggest<'a>(unknown: &str, keys: &[&'a str]) -> Option<&'a str> {
    const MIN_SIMILARITY: f64 = 0.8;
    let unknown = unknown.to_lowercase().replace('_', "-");
    keys.iter()
        .map(|key| (strsim::jaro(&unknown, key), *key))
        .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .max_by(|left, right| left.0.total_cmp(&right.0))
        .map(|(_, key)| key)
}
