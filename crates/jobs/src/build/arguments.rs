//! Turns placeholders into `$(VARIABLE)` references, which the node expands once, without a shell.

use std::collections::BTreeSet;

use piecework_api::items::Placeholder;
use piecework_client::untyped::Failure;

use super::spec::CommandSpec;
use crate::fields::escape;

/// Returns the container's arguments and the variables that it must declare.
///
/// # Errors
///
/// Fails if `--array` is combined with a placeholder for part of a line.
pub fn translate(options: &CommandSpec) -> Result<(Vec<String>, BTreeSet<Placeholder>), Failure> {
    let mut arguments: Vec<String> = options.command.iter().map(|word| escape(word)).collect();
    let mut used = BTreeSet::new();
    if options.array.is_none() && options.each_line.is_none() {
        return Ok((arguments, used));
    }
    for spelled in Placeholder::ALL {
        let token = spelled.token();
        for argument in arguments.iter_mut().filter(|argument| argument.contains(token)) {
            let placeholder = match spelled {
                _ if options.each_line.is_some() => spelled,
                Placeholder::Input | Placeholder::Index => Placeholder::Index,
                _ => {
                    return Err(Failure::usage(format!(
                        "{token} needs --each-line; with --array, use {{}} for the index"
                    )));
                }
            };
            *argument = argument.replace(token, &format_reference(placeholder));
            used.insert(placeholder);
        }
    }
    if options.each_line.is_some() {
        if used.is_empty() {
            arguments.push(format_reference(Placeholder::Input));
        }
        used.insert(Placeholder::Input);
    }
    used.insert(Placeholder::Index);
    Ok((arguments, used))
}

fn format_reference(placeholder: Placeholder) -> String {
    format!("$({})", placeholder.variable())
}
