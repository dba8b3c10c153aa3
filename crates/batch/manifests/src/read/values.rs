//! Builds the value of a YAML document as kubectl does, with its aliases and merge keys.

use std::collections::BTreeMap;

use libyaml_safer::{EventData, ScalarStyle};
use piecework_json::{Map, Value};

use super::{
    events::{self, Event, YamlError},
    scalars,
};
use crate::limits::{ALIAS_VALUE_BYTES, MAX_ALIAS_BYTES, MAX_MANIFEST_DEPTH};

/// Parses one document, which follows `lines_before` lines. `copied_bytes` adds up what the anchors
/// and aliases of the whole file have copied.
pub fn parse(
    text: &str,
    lines_before: usize,
    copied_bytes: &mut usize,
) -> Result<Value, YamlError> {
    let events = &mut events::parse(text, lines_before);
    let mut builder =
        Builder { events, anchors: BTreeMap::new(), copied_bytes, written: 0, aliased: 0 };
    let mut document = None;
    while let Some(event) = builder.events.next().transpose()? {
        match event.data {
            // kubectl drops the rest in silence, and nobody means that.
            EventData::DocumentStart { .. } if document.is_some() => {
                let message = "a second document starts; end the first with a line `---`";
                return Err(YamlError::new(event.line, message));
            }
            EventData::DocumentStart { .. } => {
                let root = builder.next_child()?;
                document = root.map(|root| builder.build(root, 0)).transpose()?;
            }
            _ => {}
        }
    }
    Ok(document.unwrap_or_default())
}

struct Builder<'a> {
    events: &'a mut dyn Iterator<Item = Result<Event, YamlError>>,
    anchors: BTreeMap<String, Value>,
    copied_bytes: &'a mut usize,
    /// The numbers of keys and values that are in the text, and that aliases have added.
    written: usize,
    aliased: usize,
}

impl Builder<'_> {
    /// Returns the next node of the open collection, or `None` at its end.
    fn next_child(&mut self) -> Result<Option<Event>, YamlError> {
        let event = self.events.next().transpose()?;
        Ok(event.filter(|e| !matches!(e.data, EventData::SequenceEnd | EventData::MappingEnd)))
    }

    fn build(&mut self, event: Event, depth: usize) -> Result<Value, YamlError> {
        let fail = |message: &str| YamlError::new(event.line, message);
        check_depth(depth).map_err(|message| fail(&message))?;
        self.written += 1;
        let (anchor, value) = match event.data {
            EventData::Scalar { anchor, tag, value, style, .. } => {
                let is_plain = style == ScalarStyle::Plain;
                (anchor, scalars::resolve(&value, tag.as_deref(), is_plain).map_err(fail)?)
            }
            EventData::SequenceStart { anchor, .. } => {
                let mut items = Vec::new();
                while let Some(item) = self.next_child()? {
                    items.push(self.build(item, depth + 1)?);
                }
                (anchor, Value::Array(items))
            }
            EventData::MappingStart { anchor, .. } => (anchor, self.build_mapping(depth + 1)?),
            EventData::Alias { anchor } => {
                let unknown = "an alias has no anchor before it; define one, or quote the `*`";
                let value = self.anchors.get(&anchor).ok_or_else(|| fail(unknown))?;
                self.aliased += charge(value, depth, self.copied_bytes).map_err(|e| fail(&e))?;
                // This is kubectl's own limit.
                if self.aliased + self.written > 1000 && self.aliased > 99 * self.written {
                    return Err(fail("aliases make up over 99% of the document; use fewer"));
                }
                (None, value.clone())
            }
            _ => (None, Value::Null),
        };
        if let Some(anchor) = anchor {
            charge(&value, depth, self.copied_bytes).map_err(|message| fail(&message))?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    /// A later entry replaces an earlier one, even if it is merged, which is not YAML's own rule.
    fn build_mapping(&mut self, depth: usize) -> Result<Value, YamlError> {
        let mut fields = Map::default();
        while let Some(key) = self.next_child()? {
            let line = key.line;
            let is_merge = matches!(&key.data, EventData::Scalar { value, tag, plain_implicit, .. }
                if value == "<<" && (*plain_implicit || tag.as_deref() == Some(MERGE_TAG)));
            let key = scalars::format_key(&self.build(key, depth)?);
            let key = key.map_err(|message| YamlError::new(line, message))?;
            let Some(event) = self.next_child()? else { break };
            let is_list = matches!(event.data, EventData::SequenceStart { .. });
            let sources = match self.build(event, depth)? {
                value if !is_merge => {
                    fields.insert(key, value);
                    continue;
                }
                Value::Array(items) if is_list => items,
                value => vec![value],
            };
            for source in sources.into_iter().rev() {
                let Value::Object(source) = source else {
                    return Err(YamlError::new(
                        line,
                        "`<<` merges only maps; name one, or list them",
                    ));
                };
                fields.extend(source);
            }
        }
        Ok(Value::Object(fields))
    }
}

const MERGE_TAG: &str = "tag:yaml.org,2002:merge";

fn check_depth(depth: usize) -> Result<(), String> {
    match depth > MAX_MANIFEST_DEPTH {
        true => Err(format!("values are nested over {MAX_MANIFEST_DEPTH} deep; flatten them")),
        false => Ok(()),
    }
}

/// Checks the limits before `value` is copied to `depth`. Returns its number of keys and values.
fn charge(value: &Value, depth: usize, copied_bytes: &mut usize) -> Result<usize, String> {
    check_depth(depth)?;
    *copied_bytes += ALIAS_VALUE_BYTES + value.as_str().map_or(0, str::len);
    if *copied_bytes > MAX_ALIAS_BYTES {
        return Err(format!("aliases expand to over {MAX_ALIAS_BYTES} bytes; split the file"));
    }
    let mut count = 1;
    for item in value.as_array().into_iter().flatten() {
        count += charge(item, depth + 1, copied_bytes)?;
    }
    for (key, field) in value.as_object().into_iter().flatten() {
        *copied_bytes += key.len();
        count += 1 + charge(field, depth + 1, copied_bytes)?;
    }
    Ok(count)
}
