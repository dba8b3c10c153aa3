//! Expands `$(NAME)` in commands, arguments and environment values (API reference, Container).
//!
//! Unknown references are left unchanged and `$$` escapes `$`. Output size is bounded, because a
//! few variables that reference each other could exhaust memory.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{MAX_ARGUMENTS_BYTES, MAX_EXPANDED_BYTES};

/// Expands references in `text`. Expansion stops at `MAX_EXPANDED_BYTES`, a length at which the
/// container fails to start anyway.
pub fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    let mut expanded = String::with_capacity(text.len());
    let mut rest = text;
    let unclosed = unclosed_len(text);
    while expanded.len() < MAX_EXPANDED_BYTES
        && let Some(dollar) = rest.find('$')
    {
        expanded.push_str(&rest[..dollar]);
        let after = &rest[dollar + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            expanded.push('$');
            rest = tail;
        } else if let Some((name, tail)) = split_reference(after, unclosed) {
            match variables.get(name) {
                Some(value) => expanded.push_str(value),
                None => {
                    expanded.push_str("$(");
                    expanded.push_str(name);
                    expanded.push(')');
                }
            }
            rest = tail;
        } else {
            expanded.push('$');
            rest = after;
        }
    }
    expanded.push_str(rest);
    expanded
}

/// Returns the number of bytes after the last `)`.
fn unclosed_len(text: &str) -> usize {
    text.rsplit(')').next().map_or(0, str::len)
}

/// Splits the text after a `$` into a name and the rest. Skipping the `unclosed` suffix avoids a
/// quadratic search for `)`.
fn split_reference(after: &str, unclosed: usize) -> Option<(&str, &str)> {
    after.strip_prefix('(').filter(|rest| rest.len() > unclosed)?.split_once(')')
}

/// Applies [`expand`] to each argument until the total reaches `MAX_ARGUMENTS_BYTES`.
pub fn expand_args(args: &[String], variables: &BTreeMap<String, String>) -> Vec<String> {
    let mut bytes: usize = 0;
    let expanded = |arg: &String| {
        let arg = if bytes < MAX_ARGUMENTS_BYTES { expand(arg, variables) } else { arg.clone() };
        bytes = bytes.saturating_add(arg.len());
        arg
    };
    args.iter().map(expanded).collect()
}

/// Returns the referenced names that are unset or empty.
pub fn find_unset_references(text: &str, variables: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut rest = text;
    let unclosed = unclosed_len(text);
    while let Some(dollar) = rest.find('$') {
        let after = &rest[dollar + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            rest = tail;
        } else if let Some((name, tail)) = split_reference(after, unclosed) {
            if variables.get(name).is_none_or(String::is_empty) {
                names.insert(name.to_owned());
            }
            rest = tail;
        } else {
            rest = after;
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_escapes_and_broken_references() {
        let variables: BTreeMap<String, String> = [("A", "1"), ("B", "$(A)"), ("EMPTY", "")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into();
        let cases = [
            ("plain", "plain"),
            ("$(A)", "1"),
            ("x$(A)y$(A)", "x1y1"),
            ("$(B)", "$(A)"),
            ("[$(EMPTY)]", "[]"),
            ("$(NOPE)", "$(NOPE)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$$$$(A)", "$$(A)"),
            ("$A", "$A"),
            ("$(A", "$(A"),
            ("a$", "a$"),
            ("$$", "$"),
            ("", ""),
            ("é$(A)ü", "é1ü"),
            ("$(A)$", "1$"),
            ("$()", "$()"),
        ];
        for (text, expected) in cases {
            assert_eq!(expand(text, &variables), expected, "{text}");
        }
    }

    #[test]
    fn expansion_is_bounded() {
        let variables: BTreeMap<String, String> = [("A".to_owned(), "x".repeat(100_000))].into();
        assert_eq!(expand(&"$(A)".repeat(10), &variables).len(), 1_000_000);
        let long = expand(&"$(A)".repeat(1000), &variables);
        assert!(
            (MAX_EXPANDED_BYTES..MAX_EXPANDED_BYTES + 200_000).contains(&long.len()),
            "{}",
            long.len()
        );
        let args = expand_args(&vec!["$(A)".to_owned(); 1000], &variables);
        let bytes: usize = args.iter().map(String::len).sum();
        assert!(
            args.len() == 1000
                && (MAX_ARGUMENTS_BYTES..MAX_ARGUMENTS_BYTES + 200_000).contains(&bytes),
            "{bytes}"
        );
    }
}
