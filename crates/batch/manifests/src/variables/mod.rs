//! `--var`: fills the variables of a manifest, and reports those that are left.
//!
//! Values go into parsed objects, so they cannot change anything outside their own field.

pub(crate) mod slots;
pub mod syntax;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use piecework_api::schema::Type;
use piecework_client::untyped::{Failure, format_warning};
use piecework_explain::{Argument, Blocker, Cause, text::quote};
use serde_json::Value;
use slots::{Slot, rewrite};
use syntax::{Placeholder, Syntax, replace};

use crate::{document::Document, finding::Finding};

/// Starts each string that stands in for a variable during a check.
const STAND_IN: &str = "unset0";

fn for_each_placeholder(document: &Document, mut visit: impl FnMut(&Slot, &Placeholder)) {
    rewrite(document, &mut |slot| {
        replace(slot.text, |found| {
            visit(slot, found);
            None
        });
        None
    });
}

/// Returns whether a name or number is computed by a template, which no value can fill.
pub fn has_template_logic(document: &Document) -> bool {
    let mut has_logic = false;
    rewrite(document, &mut |slot| {
        has_logic |=
            slot.is_restricted() && replace(slot.text, |_| Some(String::new())).contains("{{");
        None
    });
    has_logic
}

/// Fills in `values`, and returns a note for each object that changed. Notes omit the values.
///
/// # Errors
///
/// Fails if a name is repeated or is not in the manifest.
pub fn fill(
    documents: &mut [Document],
    values: &[(String, String)],
) -> Result<Vec<String>, Failure> {
    let mut variables = BTreeMap::new();
    for (name, value) in values {
        if variables.insert(name.as_str(), (value, find_syntaxes(documents, name)?)).is_some() {
            return Err(Failure::usage(format!("--var {name} is given twice; remove one")));
        }
    }
    let mut notes = Vec::new();
    if values.is_empty() {
        return Ok(notes);
    }
    let all_names = Vec::from_iter(documents.iter().flat_map(list_env_names));
    for document in documents {
        let own_names = list_env_names(document);
        let env_names = if document.kind() == "ConfigMap" { &all_names } else { &own_names };
        let mut filled = BTreeSet::new();
        document.object = rewrite(document, &mut |slot| {
            let text = replace(slot.text, |found| {
                let (value, syntaxes) = variables.get(found.name)?;
                if env_names.iter().any(|name| name == found.name) && reads_env(slot, found) {
                    return None;
                }
                let is_distinct = matches!(found.syntax, Syntax::Delimited(start) if start != "{");
                ((is_distinct || syntaxes.contains(&found.syntax)) && can_fill(slot, found)).then(
                    || {
                        filled.insert(format!("{} in {}", found.name, name_field(slot.path)));
                        let default = found.find_default().filter(|_| value.is_empty());
                        default.unwrap_or(value.as_str()).to_owned()
                    },
                )
            });
            (text != slot.text).then(|| slot.convert(&text))
        });
        if !filled.is_empty() {
            let note = format!("filled {}", Vec::from_iter(filled).join(", "));
            notes.push(document.format_message("", &note));
        }
    }
    Ok(notes)
}

fn list_env_names(document: &Document) -> Vec<String> {
    let mut names = Vec::new();
    rewrite(document, &mut |slot| {
        names.extend(slot.is_env("name").then(|| slot.text.to_owned()));
        None
    });
    names
}

/// Returns whether `found` would read an environment variable of its name when the Pod runs.
fn reads_env(slot: &Slot, found: &Placeholder) -> bool {
    let is_code = slot.text.contains([' ', '\n', '(', '[']) && !slot.is_env("value");
    let is_script = matches!(name_field(slot.path), "command" | "args")
        || slot.path.ends_with(".sh]")
        || slot.text.starts_with("#!");
    !slot.requires(found)
        && is_code
        && match found.syntax {
            Syntax::Bare => true,
            Syntax::Shell | Syntax::Parentheses => is_script,
            Syntax::Delimited(_) => false,
        }
}

/// Returns the last field of a path, without an index or key.
fn name_field(path: &str) -> &str {
    let owner = path.strip_suffix(']').and_then(|path| path.rsplit_once('['));
    owner.map_or(path, |(owner, _)| owner).rsplit('.').next().unwrap_or_default()
}

/// Keeps the name in `{name: PROJECT_ID, value: PROJECT_ID}` and in `PROJECT_ID=PROJECT_ID`.
fn can_fill(slot: &Slot, found: &Placeholder) -> bool {
    let is_assigned = slot.text[found.start + found.text.len()..].starts_with('=');
    found.syntax != Syntax::Bare
        || !(slot.is_key || slot.is_env("name") || slot.field() == "key" || is_assigned)
}

/// Returns the most certain ways in which the manifest writes a variable, so that a value for
/// `{{ name }}` leaves a script's own `$name` alone.
fn find_syntaxes(documents: &[Document], name: &str) -> Result<Vec<Syntax>, Failure> {
    let mut by_certainty = BTreeMap::<u8, Vec<Syntax>>::new();
    for document in documents {
        for_each_placeholder(document, |slot, found| {
            if found.name == name && can_fill(slot, found) {
                let certainty = match found.syntax {
                    _ if slot.requires(found) => 4,
                    Syntax::Bare => 0,
                    Syntax::Parentheses | Syntax::Delimited("{") => 1,
                    Syntax::Shell => 2,
                    Syntax::Delimited(_) => 3,
                };
                by_certainty.entry(certainty).or_default().push(found.syntax);
            }
        });
    }
    by_certainty.into_values().next_back().ok_or_else(|| {
        Failure::usage(format!(
            "--var {name}: the manifest has no such variable; correct the name, or remove the option"
        ))
    })
}

/// Warns about each variable in an `env` value, which is valid but seldom meant literally.
pub fn warn_about_literals(documents: &[Document]) -> Vec<String> {
    find_literals(documents).into_values().collect()
}

/// Returns those warnings by the name of the variable.
pub fn find_literals(documents: &[Document]) -> BTreeMap<String, String> {
    let mut warnings = BTreeMap::new();
    for document in documents {
        for_each_placeholder(document, |slot, found| {
            let is_likely = match found.syntax {
                Syntax::Bare | Syntax::Parentheses | Syntax::Delimited("{") => false,
                _ => found.text == slot.text || found.text.starts_with("${"),
            };
            if slot.requires(found) {
                warnings.insert(found.name.to_owned(), None);
            } else if is_likely && slot.is_env("value") && slot.is_written(found) {
                let text = found.text;
                let name = quote(found.name);
                let note = format!("{text} is passed on as it is; fill it with --var {name}=VALUE");
                let note = format_warning(document.format_message(slot.path, &note));
                warnings.entry(found.name.to_owned()).or_insert(Some(note));
            }
        });
    }
    warnings.into_iter().filter_map(|(name, warning)| Some((name, warning?))).collect()
}

/// Returns a copy with a plausible value for each unfilled variable, so that one check also finds
/// the other blockers.
pub fn stand_in(document: &Document) -> Document {
    let object = rewrite(document, &mut |slot| {
        let text = replace(slot.text, |found| {
            let name = found.name.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
            slot.requires(found).then(|| format!("{STAND_IN}{name}"))
        });
        (text != slot.text).then(|| match slot.expected {
            Some(Type::String) if slot.field() == "schedule" => "@daily".into(),
            Some(Type::String) => Value::from(&*text),
            Some(Type::Int32 | Type::Int64 | Type::IntOrString) => 1.into(),
            Some(Type::Quantity) => "1".into(),
            Some(Type::Bytes) => "".into(),
            _ => Value::Null,
        })
    });
    Document { object, origin: document.origin.clone() }
}

/// Replaces the findings that unfilled variables cause with one for each variable.
pub fn explain(documents: &[Document], findings: &mut Vec<Finding>) {
    let mut names = BTreeSet::new();
    let mut unfilled = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        for_each_placeholder(document, |slot, found| {
            let is_required = slot.requires(found);
            let count = findings.len();
            findings.retain(|Finding { document, blocker }| {
                // Such as a host path, in which any character is valid.
                let is_quoted = found.syntax != Syntax::Bare
                    && !slot.is_env("value")
                    && blocker.message.contains(slot.text);
                let is_rejected = is_required
                    && blocker.cause == Cause::Rejected
                    && slot.path.starts_with(&blocker.field)
                    && (blocker.field == slot.path || slot.expected == Some(&Type::Quantity));
                *document != index || !(is_quoted || is_rejected)
            });
            if (is_required || findings.len() < count) && names.insert(found.name.to_owned()) {
                unfilled.push(Finding { document: index, blocker: describe(slot, found) });
            }
        });
    }
    if !unfilled.is_empty() {
        findings.retain(|Finding { blocker, .. }| {
            !blocker.message.contains(STAND_IN) && !blocker.suggest_remedy().contains(STAND_IN)
        });
    }
    findings.extend(unfilled);
}

fn describe(slot: &Slot, found: &Placeholder) -> Blocker {
    let format = match slot.expected {
        Some(Type::Int32 | Type::Int64 | Type::IntOrString) => "NUMBER",
        Some(Type::Quantity) => "QUANTITY",
        Some(Type::Bool) => "BOOLEAN",
        Some(Type::Bytes) => "BASE64",
        Some(Type::List(_) | Type::Map(_) | Type::Object(_)) => "JSON",
        _ => "VALUE",
    };
    let argument = match found.find_default() {
        Some(default) => Argument::Value("--var", format!("{}={default}", found.name)),
        None => Argument::input("--var", found.name, format),
    };
    let message = format!("the variable {} in {} has no value", found.text, name_field(slot.path));
    Blocker::new(Cause::Rejected, slot.path, message)
        .with_remedy(format!("fill it with --var {}={format}", quote(found.name)), [argument])
}
