//! Converts one variable or file entry to command-line arguments.

use std::{
    any::TypeId,
    ffi::{OsStr, OsString},
    fmt,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
};

use anyhow::{Context, bail, ensure};
use clap::{
    Arg, ArgAction, Command,
    builder::{BoolishValueParser, TypedValueParser},
};
use toml::Value;

use super::to_variable_name;

/// The value of a flag from outside the command line. It displays as its location.
pub(super) struct Setting {
    /// The long flag name.
    pub key: String,
    pub source: Source,
}

pub(super) enum Source {
    Variable(OsString),
    File { path: PathBuf, line: usize, value: Value },
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Variable(_) => f.write_str(&to_variable_name(&self.key)),
            Source::File { path, line, .. } => write!(f, "{}:{line}", path.display()),
        }
    }
}

impl Setting {
    /// Returns the equivalent arguments, which are none for `false` and for an empty list.
    pub fn to_args(&self, flag: &Arg) -> anyhow::Result<Vec<OsString>> {
        let name = OsString::from(format!("--{}", self.key));
        let attach = |value: &OsStr| [&name, value].join(OsStr::new("="));
        let args = match flag.get_action() {
            ArgAction::Count => self.to_count().map(|count| vec![name.clone(); count.into()]),
            ArgAction::SetTrue | ArgAction::SetFalse => {
                self.to_bool().map(|is_set| vec![name.clone(); is_set.into()])
            }
            _ if flag.get_value_parser().type_id() == TypeId::of::<bool>() => {
                self.to_bool().map(|value| vec![attach(value.to_string().as_ref())])
            }
            _ => self.to_values(flag).map(|list| list.iter().map(|item| attach(item)).collect()),
        };
        args.with_context(|| self.describe_invalid())
    }

    /// Returns the value as a single path.
    pub fn to_path(&self) -> anyhow::Result<PathBuf> {
        self.resolve_path(self.as_str().unwrap_or_default())
            .with_context(|| self.describe_invalid())
    }

    /// Returns the value if it is a string.
    pub fn as_str(&self) -> Option<&str> {
        match &self.source {
            Source::Variable(value) => value.to_str(),
            Source::File { value, .. } => value.as_str(),
        }
    }

    /// Returns the start of an error about the value.
    pub fn describe_invalid(&self) -> String {
        format!("{self}: invalid value for `{}`", self.key)
    }

    fn to_bool(&self) -> anyhow::Result<bool> {
        match &self.source {
            Source::Variable(value) => BoolishValueParser::new()
                .parse_ref(&Command::default(), None, value)
                .ok()
                .context("expected true or false"),
            Source::File { value, .. } => {
                value.as_bool().context("expected true or false, without quotes")
            }
        }
    }

    fn to_count(&self) -> anyhow::Result<u8> {
        let count = match &self.source {
            Source::File { value: Value::Integer(count), .. } => u8::try_from(*count).ok(),
            _ => self.as_str().and_then(|text| text.parse().ok()),
        };
        count.or_else(|| self.to_bool().ok().map(u8::from)).context("expected a count, such as 1")
    }

    fn to_values(&self, flag: &Arg) -> anyhow::Result<Vec<OsString>> {
        let is_list = matches!(flag.get_action(), ArgAction::Append);
        let items = match &self.source {
            Source::Variable(value) if is_list => {
                let items = value.as_bytes().split(|byte| *byte == b',');
                return Ok(items.map(|item| OsStr::from_bytes(item.trim_ascii()).into()).collect());
            }
            Source::Variable(value) => return Ok(vec![value.clone()]),
            Source::File { value: Value::Array(items), .. } if is_list => items.as_slice(),
            Source::File { value, .. } => std::slice::from_ref(value),
        };
        let syntax = flag.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
        // Some parsers turn a path into the content of its file.
        let is_path =
            syntax == "FILE" || flag.get_value_parser().type_id() == TypeId::of::<PathBuf>();
        let mut values = Vec::new();
        for item in items {
            match item {
                Value::String(text) if is_path => {
                    for path in text.split(|c| Some(c) == flag.get_value_delimiter()) {
                        values.push(self.resolve_path(path)?.into());
                    }
                }
                Value::String(text) => values.push(text.into()),
                Value::Integer(number) if !is_path => values.push(number.to_string().into()),
                _ if is_list => bail!("expected [\"{syntax}\", ...], found {}", item.type_str()),
                _ => bail!("expected \"{syntax}\", found {}", item.type_str()),
            }
        }
        Ok(values)
    }

    /// Resolves a path in a file against the file's directory, so that every command agrees on it.
    fn resolve_path(&self, text: &str) -> anyhow::Result<PathBuf> {
        ensure!(!text.is_empty(), "expected a path");
        ensure!(!text.starts_with(['~', '$']), "~ and $ are not expanded; write the full path");
        Ok(match &self.source {
            Source::File { path, .. } => path.parent().unwrap_or(path).join(text),
            Source::Variable(_) => text.into(),
        })
    }
}
