//! Turns placeholders into references to variables, so that no value is ever parsed.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;
use piecework_batch_api::{
    items::{PathPart, Placeholder},
    launcher,
};
use piecework_client::untyped::Failure;
use piecework_explain::text::quote;

use super::{
    interpreters, script,
    sources::{Column, Grid, ValueClass},
    spec::CommandSpec,
    template::{TemplateParser, Token},
    transfer::find_command,
};
use crate::fields::escape;

/// Returns the container's arguments, and the variables that it must declare by name.
///
/// # Errors
///
/// Fails if a placeholder is unknown or its value would run as code, and suggests another spelling.
pub fn translate(
    options: &CommandSpec,
    grid: Option<&Grid>,
) -> Result<(Vec<String>, BTreeMap<String, Placeholder>), Failure> {
    reject_source_separators(options)?;
    let mut parser = build_parser(options, grid);
    let script = [options.command.join(" ")];
    let texts = if options.shell { &script[..] } else { &options.command[..] };
    let mut words: Vec<Vec<Token>> =
        texts.iter().map(|text| parser.parse(text)).collect::<Result<_, _>>()?;
    let all_values = parser.select_all(PathPart::Whole);
    let input_variable = Placeholder::INPUT.variable();
    let has_placeholder = !words.iter().flatten().all(is_literal);
    if parser.has_empty_object && (parser.has_bare_placeholder || !has_placeholder) {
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

    let mut variables = BTreeMap::new();
    for token in words.iter().flatten().chain(&all_values) {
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
    Ok((arguments?, variables))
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
        None => vec![Column { name: None, class: ValueClass::Index }; options.sources.len()],
    };
    let replace = options.replace.as_deref().filter(|text| !text.is_empty());
    TemplateParser {
        columns,
        select,
        replace,
        suspicion: None,
        has_empty_object: false,
        has_bare_placeholder: false,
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

fn is_literal(token: &Token) -> bool {
    matches!(token, Token::Literal(_))
}

/// Returns whether one word looks like a whole command line, such as `'gzip {}'`. The later check
/// that the program exists skips a name with a placeholder, so it would miss this mistake.
fn is_command_line(word: &[Token]) -> bool {
    word.contains(&Token::Literal(' ')) && !word.iter().all(is_literal)
}

fn format_script(words: &[Vec<Token>], options: &CommandSpec) -> Result<Vec<String>, Failure> {
    let tokens: Vec<Token> = words.join(&Token::Separator);
    if !tokens.iter().any(|token| matches!(token, Token::Literal(c) if !c.is_whitespace())) {
        return Err(Failure::usage(
            "--shell needs a script after --; to run each value as a command, remove --shell and \
             use -- sh -c {}",
        ));
    }
    let text = script::write(&tokens)?;
    let shell = if options.host { script::BASH } else { script::BASH_OR_SH };
    Ok(shell.iter().copied().chain([text.as_str()]).map(escape).collect())
}

/// Writes `$(VARIABLE)` references, which the node expands once. `texts` are the words as typed.
fn format_words(words: &[Vec<Token>], texts: &[String]) -> Result<Vec<String>, Failure> {
    let is_input =
        |token: &Token| matches!(token, Token::Value(_, class) if *class > ValueClass::Index);
    let format_word = |tokens: &[Token]| {
        String::from_iter(tokens.iter().map(|token| match token {
            Token::Literal(character) => escape(&character.to_string()),
            Token::Value(placeholder, _) => format!("$({})", placeholder.variable()),
            Token::Separator => " ".to_owned(),
        }))
    };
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
