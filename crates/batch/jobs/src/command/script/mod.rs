//! Writes the script of `--shell`.
//!
//! Only placeholders change. Each becomes a quoted reference to a variable, so the shell never
//! parses a value.

mod scanner;
#[cfg(test)]
mod tests;

use k8s_openapi::api::core::v1::Container;
pub(super) use piecework_batch_api::host_process::BASH;
use piecework_client::untyped::Failure;
use scanner::{Quoting, Scanner, Scope};

use super::{interpreters, sources::ValueClass, template::Token};
use crate::object::fields::escape;

/// Like [`BASH`], for an image that may have only `sh`.
pub(super) const BASH_OR_SH: &[&str] = &[
    "sh",
    "-c",
    concat!(
        r#"command -v bash >/dev/null && exec bash --norc -o pipefail -c -- "$1"; "#,
        r#"exec sh -o pipefail -c -- "$1""#,
    ),
    "sh",
];

/// The operators of awk that bind more tightly than concatenation.
const TIGHT_AWK_OPERATORS: [char; 6] = ['+', '-', '*', '/', '%', '^'];

/// Returns the script if `words` are the command of a `--shell` Job.
pub(super) fn find_in_command(words: &[String]) -> Option<&str> {
    let (script, shell) = words.split_last()?;
    (shell == BASH || shell == BASH_OR_SH).then_some(script)
}

/// Returns the name of a variable that `sh` may drop because it is not an identifier.
pub(super) fn find_unportable_variable(container: &Container) -> Option<&str> {
    container.env.iter().flatten().map(|variable| variable.name.as_str()).find(|name| {
        name.starts_with(|first: char| first.is_ascii_digit())
            || name.contains(|c: char| !c.is_ascii_alphanumeric() && c != '_')
    })
}

/// Fails if the container's script starts through `sh`, and may lose a variable on the way.
pub(super) fn check_variables(container: &Container) -> Result<(), Failure> {
    let launcher = Vec::from_iter(BASH_OR_SH.iter().map(|word| escape(word)));
    let uses_sh = container.command.as_ref().is_some_and(|words| words.starts_with(&launcher));
    match find_unportable_variable(container) {
        Some(name) if uses_sh => Err(Failure::usage(format!(
            "--shell starts the image's `sh`, which may drop --env {name}; set it in the script, \
             as in env {name}=VALUE PROGRAM"
        ))),
        _ => Ok(()),
    }
}

/// Returns the script for `tokens`, or explains why a placeholder is unsafe where it stands.
pub(super) fn write(tokens: &[Token]) -> Result<String, Failure> {
    let source = String::from_iter(tokens.iter().map(|token| match token {
        Token::Literal(character) => *character,
        Token::Value(..) => '_',
        Token::Separator => ' ',
    }));
    let mut scanner = Scanner::default();
    let mut script = String::new();
    for (token, (offset, character)) in tokens.iter().zip(source.char_indices()) {
        let rest = &source[offset + character.len_utf8()..];
        if let Token::Value(placeholder, class) = *token {
            check_position(&scanner, class, rest)?;
            script += &format_reference(&scanner.scope, &placeholder.variable(), class, rest)?;
        } else {
            script.push(character);
        }
        scanner.read(character, rest);
    }
    if script != source && !scanner.is_balanced() {
        return refuse(
            "in a script with an unclosed quote or bracket",
            "close it, or move the script to a file and pass {} as its argument",
        );
    }
    Ok(script)
}

fn refuse<T>(position: &str, fix: &str) -> Result<T, Failure> {
    Err(Failure::usage(format!("--shell cannot quote a placeholder {position}; {fix}")))
}

/// Fails if a reference to a variable at this position would not expand to exactly the value.
fn check_position(scanner: &Scanner, class: ValueClass, rest: &str) -> Result<(), Failure> {
    const ASSIGN: &str = "assign it first, as in x={}, and write $x there";
    let scope = &scanner.scope;
    match scope.quoting {
        Quoting::HereDocument => refuse("in a here-document", ASSIGN),
        Quoting::Comment if rest.is_empty() => refuse("in a final comment", "remove the comment"),
        Quoting::Comment => Ok(()),
        Quoting::EscapedTwice => refuse("after \\ in backquotes", "write $(...) instead"),
        quoting if quoting != Quoting::Single && matches!(scanner.previous, Some('\\' | '$')) => {
            refuse("after \\ or $", "escape that character, or write {{}} for braces")
        }
        // Whether these quotes are special depends on the operator and on the outer quotes.
        Quoting::Single | Quoting::DollarSingle if scope.is_parameter() => {
            refuse("in single quotes within ${...}", "remove the quotes")
        }
        // Bash expands braces before variables.
        _ if scope.is_sequence(rest) => refuse("in {FIRST..LAST}", "write $(seq FIRST LAST)"),
        _ if class > ValueClass::Index && is_shell_code(scope, class) => refuse(
            "that another shell would run as code",
            "pass it as an argument, as in sh -c 'echo \"$1\"' sh {}",
        ),
        _ if class > ValueClass::Integer && scope.is_expression(rest) => {
            refuse("in arithmetic or ${...} unless all its values are integers", ASSIGN)
        }
        _ => Ok(()),
    }
}

/// Returns whether a value in the current word would be parsed by a shell.
fn is_shell_code(scope: &Scope, class: ValueClass) -> bool {
    let words = &scope.words;
    let is_file = scope.word.starts_with(['<', '>'])
        || words.last().is_some_and(|word| word.ends_with(['<', '>']));
    let is_forwarded = class == ValueClass::Text && interpreters::forwards_to_shell(words);
    let is_evaluated = is_forwarded || interpreters::evaluates_arguments(words);
    (is_evaluated && !is_file) || interpreters::expects_script(words)
}

fn format_reference(
    scope: &Scope,
    variable: &str,
    class: ValueClass,
    rest: &str,
) -> Result<String, Failure> {
    let is_awk = interpreters::expects_awk_program(&scope.words) && !scope.word.starts_with('-');
    if is_awk && class > ValueClass::Word {
        return format_awk_reference(scope, variable, class, rest);
    }
    Ok(match scope.quoting {
        Quoting::Single => format!("'\"${{{variable}}}\"'"),
        Quoting::DollarSingle => format!("'\"${{{variable}}}\"$'"),
        _ if scope.is_expression(rest) => format!("${{{variable}}}"),
        // Closing and reopening the double quotes gives the reference its usual form, `"${NAME}"`,
        // which `--dry-run -o commands` replaces with the value.
        Quoting::Double => format!("\"\"${{{variable}}}\"\""),
        _ => format!("\"${{{variable}}}\""),
    })
}

/// Refers to a value with punctuation, which is safe only in a string of an awk program.
fn format_awk_reference(
    scope: &Scope,
    variable: &str,
    class: ValueClass,
    rest: &str,
) -> Result<String, Failure> {
    let [before, after] =
        [&scope.word, rest].map(|code| code.replace(r"\\", "").replace("\\\"", ""));
    if scope.quoting == Quoting::Single
        && before.matches('"').count() % 2 == 1
        && let Some((before, _)) = before.rsplit_once('"')
        && let Some((_, after)) = after.split_once('"')
    {
        if class == ValueClass::Path {
            return Ok(format!("'\"${{{variable}}}\"'"));
        }
        let is_operand = before.contains("getline")
            || before.trim_end().ends_with(['!', '$'])
            || before.trim_end().ends_with(TIGHT_AWK_OPERATORS)
            || after.trim_start().starts_with(TIGHT_AWK_OPERATORS);
        if !is_operand && !interpreters::may_clear_variables(&scope.words) {
            return Ok(format!("\" ENVIRON[\"{variable}\"] \""));
        }
    }
    refuse("that awk would run as code", "put x={} before awk, and write ENVIRON[\"x\"] there")
}
