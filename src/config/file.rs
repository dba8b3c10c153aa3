//! Finds and reads the configuration file.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow};
use toml::{Spanned, Value};

use super::{
    Environment,
    setting::{Setting, Source},
};

/// Reads the file that `flag` or `PIECEWORK_CONFIG` names, or else the subcommand's default file if
/// it exists. The keys are not checked.
pub(super) fn load(
    flag: Option<&OsStr>,
    subcommand: &str,
    environment: &Environment,
) -> anyhow::Result<Vec<Setting>> {
    let path = flag.or(environment.get("config")).map(PathBuf::from).or_else(|| {
        let path = environment.config_dir.as_ref()?.join(format!("{subcommand}.toml"));
        // A dangling link is reported as an error.
        path.symlink_metadata().is_ok().then_some(path)
    });
    path.map_or(Ok(Vec::new()), |path| read(&path))
}

/// Reads a file that a person has written, such as settings or a token.
pub fn read_text(path: &Path) -> io::Result<String> {
    io::read_to_string(&piecework_text::read(path)?[..])
}

fn read(path: &Path) -> anyhow::Result<Vec<Setting>> {
    let text = read_text(path)
        .with_context(|| format!("cannot read configuration file {}", path.display()))?;
    let path = std::path::absolute(path)?;
    let to_line = |offset| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    let table: BTreeMap<Spanned<String>, Value> = toml::from_str(&text).map_err(|error| {
        let line = to_line(error.span().unwrap_or_default().start);
        let content = text.lines().nth(line - 1).unwrap_or_default().trim();
        anyhow!("{}:{line}: invalid TOML in `{content}`: {}", path.display(), error.message())
    })?;
    let settings = table.into_iter().map(|(key, value)| Setting {
        source: Source::File { path: path.clone(), line: to_line(key.span().start), value },
        key: key.into_inner(),
    });
    Ok(settings.collect())
}
