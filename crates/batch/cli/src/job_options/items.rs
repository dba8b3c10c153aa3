//! The options that give a command its items.

use clap::{ArgMatches, Args, Command, FromArgMatches, builder::NonEmptyStringValueParser};
use piecework_api::InvalidValue;
use piecework_batch_api::items::ItemIndexes;
use piecework_jobs::command::sources::Source;

/// The sources of a command's items, and how their values enter the command.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ItemOptions {
    /// In the order of the command line, which a derived parser does not keep.
    pub sources: Vec<Source>,
    pub shell: bool,
    pub replace: Option<String>,
}

#[derive(Args)]
#[command(next_help_heading = "Items")]
struct ItemFlags {
    /// Run once for each value, as {NAME}. Several sources form a grid.
    #[arg(long, value_name = "NAME=A,B", value_parser = parse_values)]
    each: Vec<Source>,
    /// Run once for each non-empty line of this file, or of standard input for -.
    #[arg(long, value_name = "FILE")]
    each_line: Vec<String>,
    /// Run once for each row of a CSV or TSV file, whose header has the names. Commas, semicolons
    /// or tabs separate the values.
    #[arg(long, value_name = "FILE")]
    each_row: Vec<String>,
    /// Run once for each index, such as 0-99, 1,5,9 or 0-100:10.
    #[arg(long, value_name = "RANGE", value_parser = parse_array)]
    array: Vec<ItemIndexes>,
    /// Skip the first row of --each-row, even if the command uses none of its names.
    #[arg(long, requires = "each_row", conflicts_with = "no_header")]
    header: bool,
    /// Run the first row of --each-row too. The columns are {1}, {2} and so on.
    #[arg(long, requires = "each_row")]
    no_header: bool,
    /// The items of --each-line end with NUL, as from `find -print0`.
    #[arg(short = '0', long, requires = "each_line")]
    null: bool,
    /// Run the command as a shell script, with every value quoted. The script {} runs each value.
    #[arg(long)]
    shell: bool,
    /// Use this text as the only placeholder, and leave all braces alone.
    #[arg(short = 'I', long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    replace: Option<String>,
}

impl Args for ItemOptions {
    fn augment_args(command: Command) -> Command {
        ItemFlags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ItemOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = ItemFlags::from_arg_matches(matches)?;
        let has_header = (flags.header || flags.no_header).then_some(flags.header);
        let ItemFlags { each, each_line, each_row, array, null, shell, replace, .. } = flags;
        let lines =
            each_line.into_iter().map(|file| Source::Lines { file, is_null_separated: null });
        let rows = each_row.into_iter().map(|file| Source::Rows { file, has_header });
        let positions = |id: &str| matches.indices_of(id).into_iter().flatten();
        let mut sources: Vec<(usize, Source)> = positions("each").zip(each).collect();
        sources.extend(positions("each_line").zip(lines));
        sources.extend(positions("each_row").zip(rows));
        sources.extend(positions("array").zip(array.into_iter().map(Source::Array)));
        sources.sort_by_key(|(position, _)| *position);
        Ok(Self {
            sources: sources.into_iter().map(|(_, source)| source).collect(),
            shell,
            replace,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn parse_array(text: &str) -> Result<ItemIndexes, InvalidValue> {
    if let Some((range, limit)) = text.split_once('%') {
        return Err(InvalidValue::new(format!("use --array {range} -j {limit}")));
    }
    let indexes = ItemIndexes::parse(text).map_err(|error| InvalidValue::new(error.to_string()))?;
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    if numbers.any(|number| number.len() > 1 && number.starts_with('0')) {
        return Err(InvalidValue::new(format!(
            "the items would lose their leading zeros; use --array {indexes}, or keep them with a \
             list, as in --each-line <(seq -w 08 10)"
        )));
    }
    Ok(indexes)
}

fn parse_values(text: &str) -> Result<Source, InvalidValue> {
    let is_name = |name: &str| {
        name.starts_with(char::is_alphabetic)
            && name.chars().all(|c| c.is_alphanumeric() || "_-.".contains(c))
    };
    let (name, values) = text
        .split_once('=')
        .filter(|(name, values)| is_name(name) && !values.is_empty())
        .ok_or_else(|| {
            InvalidValue::new("expected a name and its values, such as rate=0.1,0.01")
        })?;
    if values.ends_with(',') {
        return Err(InvalidValue::new(
            "the last value is empty; remove the final comma, or put an empty value first",
        ));
    }
    let values = Vec::from_iter(values.split(',').map(String::from));
    // No shell expands a pattern after the `=`, and its item would get it as text.
    if values.iter().any(|value| value.contains("*.") || value.contains("/*")) {
        return Err(InvalidValue::new(format!(
            "this takes a list, not a pattern; for an item per file, put `ls {} |` before the \
             command, and use --each-line - and {{}}. A pattern that is meant as text can stand in \
             the command itself",
            values.join(" ")
        )));
    }
    Ok(Source::Values { name: name.into(), values })
}
