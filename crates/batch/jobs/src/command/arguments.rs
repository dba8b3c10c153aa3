//! Turns placeholders into references to variables, so that no value is ever parsed.

use std::collections::BTreeMap;

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Container, EnvVar},
};
use piecework_batch_api::{
    items::{ItemIndexes, Parameters, PathPart, Placeholder},
    launcher,
};
use piecework_client::untyped::Failure;
use piecework_explain::text::quote;

use super::{
    build::select_placeholder,
    interpreters,
    rerun::runs_items_separately,
    script,
    sources::{Column, Grid, Source, ValueClass},
    spec::CommandSpec,
    template::{TemplateParser, Token, is_literal},
    transfer::find_command,
};
use crate::object::fields::escape;

/// A command whose placeholders have become references.
pub struct Translation {
    pub arguments: Vec<String>,
    /// The variables that the container must declare, by name.
    pub variables: BTreeMap<String, Placeholder>,
    /// The variables of `--env` that have a value. They must follow the others.
    pub env: Vec<EnvVar>,
}

/// Translates the command and the values of `--env`.
///
/// # Errors
///
/// Fails if a placeholder is unknown or its value would run as code, and suggests another spelling.
pub fn translate(options: &CommandSpec, grid: Option<&Grid>) -> Result<Translation, Failure> {
    reject_source_separators(options)?;
    reject_unfilled_options(options, grid)?;
    let mut parser = build_parser(options, grid);
    let mut env = Vec::new();
    for (name, value) in &options.execution.env {
        let tokens = parser.parse(value);
        env.push((name, tokens.map_err(|error| Failure::usage(format!("--env {name}: {error}")))?));
    }
    // A `{}` in the command is no reason to doubt the JSON in a variable.
    let has_json_in_env = std::mem::take(&mut parser.has_empty_object);
    let is_env_ambiguous = std::mem::take(&mut parser.has_bare_placeholder) && has_json_in_env;
    let env_tokens = Vec::from_iter(env.iter().flat_map(|(_, tokens)| tokens).cloned());
    let script = [options.command.join(" ")];
    let texts = if options.shell { &script[..] } else { &options.command[..] };
    let mut words: Vec<Vec<Token>> =
        texts.iter().map(|text| parser.parse(text)).collect::<Result<_, _>>()?;
    let all_values = parser.select_all(PathPart::Whole);
    let input_variable = Placeholder::INPUT.variable();
    let has_placeholder = !words.iter().flatten().chain(&env_tokens).all(is_literal);
    if is_env_ambiguous
        || (parser.has_empty_object && parser.has_bare_placeholder)
        || ((parser.has_empty_object || has_json_in_env) && !has_placeholder)
    {
        return Err(Failure::usage(
            "{} in JSON is ambiguous; write {1} for the item's value, or {{}} for an empty object",
        ));
    }
    if !has_placeholder {
        if let Some(suspicion) = parser.suspicion.take() {
            return Err(Failure::usage(suspicion));
        }
        if grid.is_some() && !(options.shell && script[0].contains(&input_variable)) {
            if options.shell && script[0].trim_end().ends_with([';', '&', '|']) {
                return Err(Failure::usage(
                    "--shell would run the values as a command; write {} where they belong",
                ));
            }
            if options.shell {
                // After a final newline, the values would be a command of their own.
                words[0] = parser.parse(script[0].trim_end())?;
            }
            words.push(all_values.clone());
        }
    }
    if let Some(grid) = grid {
        grid.check_headers(|name| parser.has_used(name))?;
    }

    let mut variables = BTreeMap::new();
    for token in words.iter().flatten().chain(&env_tokens).chain(&all_values) {
        if let Token::Value(placeholder, _) = *token {
            variables.extend([placeholder, Placeholder::Index].map(|used| (used.variable(), used)));
        }
    }
    if let (Some(_), [Token::Value(only, _)]) = (grid, &all_values[..]) {
        variables.insert(input_variable, *only);
    }
    if let Some(program) = texts.first().filter(|_| !options.shell && !options.keep_entrypoint) {
        if program.starts_with('-') && options.image.is_some() {
            return Err(Failure::usage(format!(
                "{program:?} is not a program's name; to pass it to the image's entrypoint, add \
                 --keep-entrypoint"
            )));
        } else if is_command_line(&words[0]) {
            return Err(Failure::usage(format!(
                "{program:?} is not a program's name; add --shell"
            )));
        }
    }
    if options.keep_entrypoint {
        reject_entrypoint_script(&words, texts)?;
    }
    let arguments =
        if options.shell { format_script(&words, options) } else { format_words(&words, texts) };
    let env = env.iter().map(|(name, tokens)| build_variable(name, tokens)).collect();
    Ok(Translation { arguments: arguments?, variables, env })
}

fn build_variable(name: &str, tokens: &[Token]) -> EnvVar {
    let name = name.to_owned();
    match tokens {
        // The launcher on Kubernetes fills only this form.
        [Token::Value(placeholder, _)] => {
            EnvVar { name, value: None, value_from: Some(select_placeholder(*placeholder)) }
        }
        _ => EnvVar { name, value: Some(format_word(tokens)), value_from: None },
    }
}

/// Fails if an option that is the same for all items has a placeholder.
fn reject_unfilled_options(options: &CommandSpec, grid: Option<&Grid>) -> Result<(), Failure> {
    let mut texts = Vec::from_iter(options.workdir.iter().map(|path| ("--workdir", path)));
    texts.extend(options.policies.on_failure.iter().map(|script| ("--on-failure", script)));
    texts.extend(options.policies.webhook.iter().map(|url| ("--webhook", url)));
    for mount in &options.mount {
        texts.extend([("--mount", &mount.source), ("--mount", &mount.destination)]);
    }
    for source in &options.sources {
        if let Source::Values { values, .. } = source {
            texts.extend(values.iter().map(|value| ("--each", value)));
        }
    }
    let mut parser = build_parser(options, grid);
    match texts.into_iter().find(|(_, text)| parser.finds_placeholder(text)) {
        Some((flag, text)) => Err(refuse_unfilled(flag, text)),
        None => Ok(()),
    }
}

pub(super) fn refuse_unfilled(flag: &str, text: &str) -> Failure {
    Failure::usage(format!(
        "{flag} cannot fill the placeholder in {text:?}; move it to the command or to --env, or \
         keep it as text by choosing another placeholder with -I"
    ))
}

/// Returns whether `text` would have a placeholder in the command of `job`.
pub(super) fn has_placeholder_for(job: &Job, text: &str) -> bool {
    let Ok(options) = CommandSpec::from_job(job) else { return false };
    let options = CommandSpec { sources: vec![Source::Array(ItemIndexes::default())], ..options };
    let parameters = Parameters::from_job(job);
    let grid = (!parameters.names().is_empty()).then(|| Grid::from_lines(&parameters, &[]));
    runs_items_separately(job) && build_parser(&options, grid.as_ref()).finds_placeholder(text)
}

/// Returns whether the command has a placeholder for the values of `grid`.
pub fn has_placeholder(options: &CommandSpec, grid: Option<&Grid>) -> bool {
    let mut parser = build_parser(options, grid);
    options.command.iter().any(|word| match parser.parse(word) {
        Ok(tokens) => !tokens.iter().all(is_literal),
        Err(_) => word.contains("{}"),
    })
}

/// Formats a container's command for reading, without the escapes and launchers.
pub fn describe_command(container: &Container) -> String {
    let mut container = container.clone();
    launcher::remove_from_container(&mut container);
    let words = find_command(&container).iter().chain(container.args.iter().flatten());
    let words = Vec::from_iter(words.map(|word| word.replace("$$", "$")));
    if let Some(text) = script::find_in_command(&words) {
        return text.to_owned();
    }
    match &words[..] {
        [shell, flag, text] if shell == "sh" && flag == "-c" => text.clone(),
        _ => Vec::from_iter(words.iter().map(|word| quote(word))).join(" "),
    }
}

fn build_parser<'a>(options: &'a CommandSpec, grid: Option<&Grid>) -> TemplateParser<'a> {
    let select: fn(usize, PathPart) -> Placeholder = match grid {
        None => |_, _| Placeholder::Index,
        Some(grid) if grid.has_plain_lines() => |_, part| Placeholder::Line(part),
        Some(_) => Placeholder::Column,
    };
    let columns = match grid {
        Some(grid) => grid.columns().cloned().collect(),
        None => {
            let index = Column { name: None, class: ValueClass::Index, is_spare: false };
            vec![index; options.sources.len()]
        }
    };
    let replace = options.replace.as_deref().filter(|text| !text.is_empty());
    TemplateParser {
        columns,
        select,
        replace,
        suspicion: None,
        has_empty_object: false,
        has_bare_placeholder: false,
        used_names: Vec::new(),
        origin_of_names: grid.map(Grid::describe_headers).unwrap_or_default(),
    }
}

/// Rejects GNU parallel's `:::`, unless that program is the one to receive it.
fn reject_source_separators(options: &CommandSpec) -> Result<(), Failure> {
    let words = options.command.iter().take_while(|word| !word.ends_with("parallel"));
    for word in words.filter(|_| options.replace.is_none()) {
        let option = match word.as_str() {
            ":::" => "--each NAME=a,b",
            "::::" => "--each-line FILE",
            ":::+" | "::::+" => "--each-row FILE",
            _ => continue,
        };
        return Err(Failure::usage(format!(
            "{word} is not supported; put {option} before --, or add -I {{}} to pass it on as text"
        )));
    }
    Ok(())
}

/// Rejects `-c 'cat {}'`, because the entrypoint may be a shell. `-c {}.yaml` is not a script.
fn reject_entrypoint_script(words: &[Vec<Token>], texts: &[String]) -> Result<(), Failure> {
    let mut preceding = vec!["sh".to_owned()];
    for (word, text) in words.iter().zip(texts) {
        let has_text = word.iter().any(|token| matches!(token, Token::Value(_, ValueClass::Text)));
        if has_text && is_command_line(word) && interpreters::expects_script(&preceding) {
            return Err(Failure::usage(format!(
                "the entrypoint may run the values in {text:?} as code; pass them as separate \
                 arguments, or use --shell instead of --keep-entrypoint"
            )));
        }
        preceding.push(text.clone());
    }
    Ok(())
}

/// Returns whether one word looks like a whole command line, such as `'gzip {}'`. The later check
/// that the program exists skips a name with a placeholder, so it would miss this mistake.
fn is_command_line(word: &[Token]) -> bool {
    word.contains(&Token::Literal(' ')) && !word.iter().all(is_literal)
}

fn format_script(words: &[Vec<Token>], options: &CommandSpec) -> Result<Vec<String>, Failure> {
    let tokens: Vec<Token> = words.join(&Token::Separator);
    let is_text = |token: &Token| matches!(token, Token::Literal(c) if !c.is_whitespace());
    let text = match tokens[..] {
        // The value is the script. One that was appended to an empty script has a separator.
        [Token::Value(_, class)] if class > ValueClass::Index => format_word(&tokens),
        _ if tokens.iter().any(is_text) => escape(&script::write(&tokens)?),
        _ => {
            return Err(Failure::usage(
                "--shell needs a script after --; to run each value as a command, use one \
                 placeholder for one value, as in --shell -- {1}",
            ));
        }
    };
    let shell = if options.host { script::BASH } else { script::BASH_OR_SH };
    Ok(shell.iter().copied().map(escape).chain([text]).collect())
}

/// Writes `$(VARIABLE)` references, which the node expands once.
fn format_word(tokens: &[Token]) -> String {
    String::from_iter(tokens.iter().map(|token| match token {
        Token::Literal(character) => escape(&character.to_string()),
        Token::Value(placeholder, _) => format!("$({})", placeholder.variable()),
        Token::Separator => " ".to_owned(),
    }))
}

/// Formats the arguments of a program. `texts` are the words as typed.
fn format_words(words: &[Vec<Token>], texts: &[String]) -> Result<Vec<String>, Failure> {
    let is_input =
        |token: &Token| matches!(token, Token::Value(_, class) if *class > ValueClass::Index);
    let mut arguments = Vec::new();
    for (number, word) in words.iter().enumerate() {
        let has_text = word.iter().any(|token| matches!(token, Token::Value(_, ValueClass::Text)));
        if has_text && interpreters::forwards_to_shell(&texts[..number]) {
            return Err(Failure::usage(
                "this command passes values with special characters to a shell; send them as \
                 input instead, as in --shell -- 'printf %s {} | ssh HOST xargs -0 wc'",
            ));
        }
        if !word.iter().any(is_literal) {
            arguments.extend(word.split(|token| *token == Token::Separator).map(format_word));
        } else if word.iter().any(is_input) && interpreters::expects_script(&texts[..number]) {
            return Err(Failure::usage(format!(
                "the shell would run the values in this script as code; to have them quoted, use \
                 --shell -- '{}'",
                texts[number].replace('\'', r"'\''")
            )));
        } else {
            arguments.push(format_word(word));
        }
    }
    Ok(arguments)
}
