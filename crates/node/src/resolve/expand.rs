//! `$(NAME)` in commands, arguments and environment values (API reference, Container).
//!
//! In: a text and the variables known so far. Out: the text with known references replaced.
//! Never: fails; an unknown reference stays as it is written, `$$` stands for one `$`; works out what is longer than any program can be
//! given (a few short variables that refer to each other would fill the memory).

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{ARGUMENTS_BYTES, EXPANDED_BYTES};

/// Replaces references to known variables, up to a length with which no program starts: that is then the container's error.
pub fn expand(text: &str, variables: &BTreeMap<String, String>) -> String {
    let mut expanded = String::with_capacity(text.len());
    let (mut rest, unclosed) = (text, unclosed(text));
    while expanded.len() < EXPANDED_BYTES
        && let Some(dollar) = rest.find('$')
    {
        expanded.push_str(&rest[..dollar]);
        let after = &rest[dollar + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            expanded.push('$');
            rest = tail;
        } else if let Some((name, tail)) = reference(after, unclosed) {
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

/// Bytes at the end of the text in which no reference can be closed.
fn unclosed(text: &str) -> usize {
    text.rsplit(')').next().map_or(0, str::len)
}

/// The name that follows a `$`, and the rest. It is not looked for where it cannot end: that would read all the rest for each `$(`.
fn reference(after: &str, unclosed: usize) -> Option<(&str, &str)> {
    after.strip_prefix('(').filter(|rest| rest.len() > unclosed)?.split_once(')')
}

/// [`expand`] for each word of a command, up to so many bytes that no program starts with it.
pub fn expand_words(words: &[String], variables: &BTreeMap<String, String>) -> Vec<String> {
    let mut bytes: usize = 0;
    let expanded = |word: &String| {
        let word = if bytes < ARGUMENTS_BYTES { expand(word, variables) } else { word.clone() };
        bytes = bytes.saturating_add(word.len());
        word
    };
    words.iter().map(expanded).collect()
}

/// Names that the text refers to and that have no value, or an empty one.
pub fn without_value(text: &str, variables: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let (mut rest, unclosed) = (text, unclosed(text));
    while let Some(dollar) = rest.find('$') {
        let after = &rest[dollar + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            rest = tail;
        } else if let Some((name, tail)) = reference(after, unclosed) {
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
        let variables: BTreeMap<String, String> =
            [("A", "1"), ("B", "$(A)"), ("EMPTY", "")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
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
        for (text, wanted) in cases {
            assert_eq!(expand(text, &variables), wanted, "{text}");
        }
    }

    #[test]
    fn nothing_is_worked_out_that_no_program_can_be_given() {
        let variables: BTreeMap<String, String> = [("A".to_owned(), "x".repeat(100_000))].into();
        assert_eq!(expand(&"$(A)".repeat(10), &variables).len(), 1_000_000);
        let long = expand(&"$(A)".repeat(1000), &variables);
        assert!((EXPANDED_BYTES..EXPANDED_BYTES + 200_000).contains(&long.len()), "{}", long.len());
        let words = expand_words(&vec!["$(A)".to_owned(); 1000], &variables);
        let bytes: usize = words.iter().map(String::len).sum();
        assert!(words.len() == 1000 && (ARGUMENTS_BYTES..ARGUMENTS_BYTES + 200_000).contains(&bytes), "{bytes}");
    }
}
