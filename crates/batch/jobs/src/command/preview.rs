//! Shows the command of each item as it would be typed in a shell.

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::items::{InputChunk, ItemIndexes, Placeholder, raw_bytes};
use piecework_client::untyped::Failure;

use super::{script, spec::CommandSpec};
use crate::object::{
    access::{find_variable, main_container},
    fields::{find_inputs, refers_to_item, unescape},
};

/// Passes the command of each item to `print`, in order. `chunks` hold the Job's input lines.
pub fn print_commands(
    job: &Job,
    chunks: &[ConfigMap],
    print: &mut dyn FnMut(String) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let env = CommandSpec::from_job(job).unwrap_or_default().execution.env;
    visit_commands(job, chunks, &list_items(job), &mut |words, values| {
        let mut others = values.to_vec();
        others.retain(|(name, _)| env.iter().all(|(own, _)| own != name));
        let command = format_command(words, &others);
        let own = env.iter().filter_map(|(name, _)| {
            let filled =
                values.iter().find(|(each, _)| each == name).map(|(_, value)| value.clone());
            let constant = || unescape(find_variable(main_container(job), name)?.value.as_ref()?);
            Some(format!("{name}={}", quote(&filled.or_else(constant)?)))
        });
        let own = Vec::from_iter(own).join(" ");
        print(match script::find_in_command(words) {
            _ if own.is_empty() => command,
            Some(_) => format!("export {own}; {command}"),
            None => format!("env {own} {command}"),
        })
    })
}

/// Returns the items of `job`. One that is not Indexed has a single command.
pub(crate) fn list_items(job: &Job) -> ItemIndexes {
    ItemIndexes::from_job(job).unwrap_or_else(|| ItemIndexes::from_count(1))
}

/// Passes the arguments of each of `items`, and the variables that hold its values, to `visit`.
pub(crate) fn visit_commands(
    job: &Job,
    chunks: &[ConfigMap],
    items: &ItemIndexes,
    visit: &mut impl FnMut(&[String], &[(&str, String)]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let container = main_container(job);
    let words = Vec::from_iter(container.command.iter().chain(&container.args).flatten().cloned());
    let variables = Vec::from_iter(container.env.iter().flatten().filter_map(|variable| {
        let field = variable.value_from.as_ref()?.field_ref.as_ref()?;
        Some((variable.name.as_str(), Placeholder::from_field_path(&field.field_path)?))
    }));
    let templates = container.env.iter().flatten().filter(|variable| refers_to_item(variable));
    let (names, templates): (Vec<_>, Vec<_>) =
        templates.filter_map(|each| Some((each.name.as_str(), each.value.clone()?))).unzip();
    let inputs = find_inputs(job);
    let mut chunk: Option<InputChunk> = None;
    for index in items.iter() {
        if let Some(inputs) = &inputs
            && chunk.as_ref().is_none_or(|chunk| chunk.line(index).is_none())
        {
            let number = inputs.find_chunk(index).unwrap_or_default();
            let name = inputs.chunk_name(number);
            let object = chunks.iter().find(|object| object.metadata.name.as_ref() == Some(&name));
            let object = object.ok_or_else(|| {
                Failure::usage(format!("the input ConfigMap {name} is missing; add its manifest"))
            })?;
            let decoded = inputs.decode_chunk(number, object);
            chunk = Some(decoded.map_err(|error| Failure::usage(error.to_string()))?);
        }
        let evaluate = Placeholder::bind(index, chunk.as_ref().and_then(|chunk| chunk.line(index)));
        let values = variables
            .iter()
            .filter_map(|(name, placeholder)| Some((*name, evaluate(*placeholder)?)));
        let mut values = Vec::from_iter(values);
        if !templates.is_empty() {
            let filled = expand_words(&templates, &values);
            values.extend(names.iter().copied().zip(filled));
        }
        visit(&expand_words(&words, &values), &values)?;
    }
    Ok(())
}

fn expand_words(words: &[String], values: &[(&str, String)]) -> Vec<String> {
    words.iter().map(|word| expand_word(word, values)).collect()
}

/// Replaces `$$` and each `$(NAME)` of `values`, as a node does.
fn expand_word(mut word: &str, values: &[(&str, String)]) -> String {
    let mut result = String::new();
    while let Some((before, rest)) = word.split_once('$') {
        let reference = rest.strip_prefix('(').and_then(|rest| rest.split_once(')'));
        let found = reference.and_then(|(wanted, after)| {
            Some((values.iter().find(|(name, _)| *name == wanted)?.1.as_str(), after))
        });
        let (value, after) = found.unwrap_or(("$", rest.strip_prefix('$').unwrap_or(rest)));
        result.extend([before, value]);
        word = after;
    }
    result + word
}

pub(crate) fn format_command(words: &[String], values: &[(&str, String)]) -> String {
    match script::find_in_command(words) {
        Some(script) => format_script(script, values),
        None => Vec::from_iter(words.iter().map(|word| quote(word))).join(" "),
    }
}

fn format_script(script: &str, values: &[(&str, String)]) -> String {
    let references = Vec::from_iter(
        values.iter().map(|(name, value)| (format!("\"${{{name}}}\""), quote(value))),
    );
    let script = replace_all(script, &references);
    let remaining = values.iter().filter(|(name, _)| script.contains(*name));
    let exports = remaining.map(|(name, value)| format!("export {name}={}; ", quote(value)));
    format!("{}{script}", String::from_iter(exports))
}

/// Replaces each pattern in one pass, so that no replacement is searched again.
pub(crate) fn replace_all(mut text: &str, replacements: &[(String, String)]) -> String {
    let mut result = String::new();
    while let Some(next) = text.chars().next() {
        let found = replacements.iter().find(|(pattern, _)| text.starts_with(pattern.as_str()));
        match found {
            Some((_, replacement)) => result.push_str(replacement),
            None => result.push(next),
        }
        text = &text[found.map_or(next.len_utf8(), |(pattern, _)| pattern.len())..];
    }
    result
}

/// Quotes a word. Unlike shlex, this keeps it on one line and free of control characters.
pub fn quote(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "%+,-./:=@_".contains(c)) {
        return word.to_owned();
    }
    let parts = word.chars().map(|character| {
        let control = u8::try_from(character).ok().filter(u8::is_ascii_control);
        match raw_bytes::decode(character).or(control.filter(|byte| *byte != b'\t')) {
            Some(byte) => format!(r"'$'\x{byte:02x}''"),
            None if character == '\'' => r"'\''".to_owned(),
            None => character.to_string(),
        }
    });
    format!("'{}'", String::from_iter(parts))
}
