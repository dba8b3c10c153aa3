//! Locates the duplicate keys of an apply configuration, which upstream reports by line.

use std::collections::BTreeSet;

use piecework_api::{decode::MAX_REPORTED_FIELDS, status::abbreviate};
use serde_saphyr::granit_parser::{Event, Parser};

/// Returns a message for each duplicate key in YAML or JSON that has been parsed before.
pub(crate) fn describe(document: &str) -> Vec<String> {
    let mut events = Parser::new_from_str(document).map_while(Result::ok).peekable();
    let mut messages = Vec::new();
    // For each enclosing mapping, its keys and whether one was read last. `None` is a sequence.
    let mut parents: Vec<Option<(BTreeSet<String>, bool)>> = Vec::new();
    while let Some((event, _)) = events.next().filter(|_| messages.len() < MAX_REPORTED_FIELDS) {
        if let Some(Some((keys, is_key))) = parents.last_mut().filter(|_| event.is_node()) {
            *is_key = !*is_key;
            if let Event::Scalar(key, ..) = &event
                && *is_key
                && !keys.insert(key.to_string())
                && let Some((_, value)) = events.peek()
            {
                let line = value.start.line();
                messages.push(format!("line {line}: key {:?} already set in map", abbreviate(key)));
            }
        }
        match event {
            Event::MappingStart(..) => parents.push(Some(Default::default())),
            Event::SequenceStart(..) => parents.push(None),
            Event::MappingEnd | Event::SequenceEnd => drop(parents.pop()),
            _ => {}
        }
    }
    messages
}
