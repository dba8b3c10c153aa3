//! Merges flags, variables and the file, and traces clap's errors back to their source.

use std::ffi::OsString;

use anyhow::{anyhow, bail};
use clap::{
    Arg, ArgMatches, Command,
    builder::ValueParser,
    error::{ContextKind, ErrorKind},
    parser::ValueSource,
};

use super::{
    Environment, file, find_key, list_keys,
    setting::{Setting, Source},
    suggest, urls,
};
use crate::cli::config::LogFormat;

/// The variables that commands without `--config` read, as long flag names.
const CLIENT_KEYS: [&str; 3] = ["config", "data-dir", "images-from"];

pub(super) struct Resolver<'a> {
    args: Vec<OsString>,
    environment: &'a Environment,
    /// The selected subcommand with the global flags, if it has `--config`.
    subcommand: Option<Command>,
    variables: Vec<Setting>,
    file: Vec<Setting>,
    /// The key and location of each setting that is in effect.
    applied: Vec<(String, String)>,
    pub warnings: Vec<String>,
}

impl<'a> Resolver<'a> {
    pub fn new(root: &Command, args: Vec<OsString>, environment: &'a Environment) -> Self {
        // No global flag takes a value.
        let name = args.iter().skip(1).find(|arg| !arg.as_encoded_bytes().starts_with(b"-"));
        let subcommand = name
            .and_then(|name| root.find_subcommand(name))
            .filter(|subcommand| !list_keys(subcommand).is_empty())
            .map(|subcommand| subcommand.clone().args(root.get_arguments()));
        let read = |key: &str| {
            let source = Source::Variable(environment.get(key)?.into());
            Some(Setting { key: key.into(), source })
        };
        let variables = subcommand.iter().flat_map(list_keys).filter_map(read).collect();
        let (file, applied, warnings) = Default::default();
        Self { args, environment, subcommand, variables, file, applied, warnings }
    }

    /// Parses the command line together with the settings.
    pub fn parse(&mut self, root: Command) -> Result<ArgMatches, clap::Error> {
        urls::check(&root, &self.args)?;
        let Some(subcommand) = self.subcommand.clone() else {
            let unknown = self.environment.find_unknown(&CLIENT_KEYS).into_iter();
            self.warnings.extend(unknown.filter(|name| name.is_typo).map(|name| name.message));
            return root.try_get_matches_from(&self.args);
        };
        let mut args = self.args.clone();
        // `--help` and `--version` must work with a broken configuration.
        if let Some(flags) = self.scan_flags(&subcommand) {
            let settings = self
                .load(&root, &subcommand, &flags)
                .and_then(|()| self.merge(&root, &subcommand, &flags))
                .map_err(|error| build_error(&format!("{error:#}"), &root))?;
            let end = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
            args.splice(end..end, settings);
            urls::check(&root, &args)?;
        }
        root.try_get_matches_from(args).map_err(|error| self.add_locations(error, &subcommand))
    }

    /// Returns the requested log format, as far as it is known after an error.
    pub fn find_log_format(&self) -> LogFormat {
        let flag = self.args.windows(2).find_map(|pair| match pair[1].to_str()? {
            value if pair[0] == "--log-format" => Some(value),
            arg => arg.strip_prefix("--log-format="),
        });
        let mut settings = self.variables.iter().chain(&self.file);
        match flag.or_else(|| settings.find(|setting| setting.key == "log-format")?.as_str()) {
            Some("json") if self.subcommand.is_some() => LogFormat::Json,
            _ => LogFormat::Text,
        }
    }

    /// Returns the flags on the command line, or `None` for `--help` and `--version`. Values stay
    /// unparsed, because a parser may consume a pipe.
    fn scan_flags(&self, subcommand: &Command) -> Option<ArgMatches> {
        let lenient = urls::keep_raw_values(subcommand.clone());
        let lenient = lenient.arg(Arg::new("subcommand")).version("").ignore_errors(true);
        lenient.try_get_matches_from(&self.args).ok()
    }

    /// Reads the file and checks the names of the variables.
    fn load(
        &mut self,
        root: &Command,
        subcommand: &Command,
        flags: &ArgMatches,
    ) -> anyhow::Result<()> {
        let path = flags.get_raw("config").and_then(|mut values| values.next());
        self.file = file::load(path, subcommand.get_name(), self.environment)?;
        // A server and an agent may share one environment.
        let keys: Vec<_> = root.get_subcommands().chain([subcommand]).flat_map(list_keys).collect();
        for variable in self.environment.find_unknown(&keys) {
            if variable.is_typo {
                bail!(variable.message);
            }
            self.warnings.push(format!("ignoring {}", variable.message));
        }
        if let Some(setting) = self.file.iter().find(|setting| setting.key == "config") {
            bail!("{setting}: `config` cannot be set in a configuration file");
        }
        Ok(())
    }

    /// Returns the arguments for the settings that nothing of higher precedence overrides.
    fn merge(
        &mut self,
        root: &Command,
        subcommand: &Command,
        flags: &ArgMatches,
    ) -> anyhow::Result<Vec<OsString>> {
        let is_explicit = |flag: &&Arg| {
            flags.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        let conflicts = |left: &Arg, right: &Arg| {
            subcommand.get_arg_conflicts_with(left).contains(&right)
                || subcommand.get_arg_conflicts_with(right).contains(&left)
        };
        let mut present: Vec<_> = subcommand.get_arguments().filter(is_explicit).collect();
        // Unlike `present`, this includes switches that are set to false.
        let mut decided = present.clone();
        let mut merged = Vec::new();
        for layer in [&self.variables, &self.file] {
            let higher = present.clone();
            for setting in layer {
                let flag = find_flag(root, subcommand, setting)?;
                let args = setting.to_args(flag)?;
                let is_overridden = decided.contains(&flag);
                decided.push(flag);
                if is_overridden || args.is_empty() {
                    continue;
                }
                if let Some(winner) = higher.iter().find(|other| conflicts(flag, other)) {
                    let key = &setting.key;
                    let winner = winner.get_long().unwrap_or_default();
                    self.warnings.push(format!("{setting}: --{key} has no effect with --{winner}"));
                    continue;
                }
                present.push(flag);
                merged.extend(args);
                self.applied.push((setting.key.clone(), setting.to_string()));
            }
        }
        Ok(merged)
    }

    /// Prefixes `error` with the locations of the settings that it is about.
    fn add_locations(&self, error: clap::Error, subcommand: &Command) -> clap::Error {
        let culprits = [ContextKind::InvalidArg, ContextKind::PriorArg]
            .map(|kind| error.get(kind).map(ToString::to_string).unwrap_or_default())
            .join(" ");
        let keys: Vec<_> =
            culprits.split([' ', ',']).filter_map(|word| word.strip_prefix("--")).collect();
        let is_missing = error.kind() == ErrorKind::MissingRequiredArgument;
        let is_involved = |key: &str| {
            keys.contains(&key)
                || (is_missing && keys.iter().any(|missing| requires(subcommand, key, missing)))
        };
        let involved = self.applied.iter().filter(|(key, _)| is_involved(key));
        let locations: Vec<_> = involved.map(|(_, location)| location.as_str()).collect();
        if locations.is_empty() {
            return error;
        }
        build_error(&format!("{}: {}", locations.join(" and "), summarize(&error)), subcommand)
    }
}

/// Returns whether the flag `key` requires the flag `other`. clap has no getter for this.
fn requires(subcommand: &Command, key: &str, other: &str) -> bool {
    let probe = subcommand.clone().mut_args(|flag| {
        flag.required(false).action(clap::ArgAction::Set).value_parser(ValueParser::os_string())
    });
    let lacks_other = |arguments: &[&str]| {
        let error = probe.clone().try_get_matches_from(arguments).err();
        let missing = error.and_then(|error| Some(error.get(ContextKind::InvalidArg)?.to_string()));
        missing.is_some_and(|text| text.split([' ', ',']).any(|word| word == format!("--{other}")))
    };
    lacks_other(&["piecework", &format!("--{key}=value")]) && !lacks_other(&["piecework"])
}

fn find_flag<'a>(
    root: &Command,
    subcommand: &'a Command,
    setting: &Setting,
) -> anyhow::Result<&'a Arg> {
    let key = setting.key.as_str();
    subcommand.get_arguments().find(|flag| find_key(flag) == Some(key)).ok_or_else(|| {
        let is_table = matches!(&setting.source, Source::File { value, .. } if value.is_table());
        let owner = root.get_subcommands().find(|other| list_keys(other).contains(&key));
        let hint = match (owner, suggest(key, &list_keys(subcommand))) {
            _ if is_table => "the file has no sections, so put all keys at the top level".into(),
            (Some(owner), _) => format!("it belongs to `piecework {owner}`"),
            (None, Some(similar)) => format!("did you mean `{similar}`?"),
            (None, None) => format!("the keys are the flags in `piecework {subcommand} --help`"),
        };
        anyhow!("{setting}: unknown key `{key}`; {hint}")
    })
}

fn build_error(message: &str, command: &Command) -> clap::Error {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{message}\n")).with_cmd(command)
}

/// Returns the message of `error` on one line, without the usage.
pub(super) fn summarize(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text.trim_start_matches("error: ").lines().map(str::trim);
    let message = lines.take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For "));
    message.filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}
