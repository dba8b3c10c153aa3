//! Evaluates parsed JSONPath templates.

use std::cmp::Ordering;

use piecework_json::Value;

use super::{Comparison, Operand, PathStep, TemplateNode};

/// Limits the output, which nested ranges can multiply.
const MAX_OUTPUT_BYTES: usize = 256 << 20;

/// Renders `nodes` against `value`.
///
/// # Errors
///
/// Fails if a path cannot be evaluated or the output exceeds `MAX_OUTPUT_BYTES`.
pub fn render(nodes: &[TemplateNode], value: &Value) -> Result<String, String> {
    let mut out = String::new();
    render_into(nodes, value, value, &mut out)?;
    Ok(out)
}

fn render_into(
    nodes: &[TemplateNode],
    root: &Value,
    current: &Value,
    out: &mut String,
) -> Result<(), String> {
    let select = |steps: &[PathStep]| {
        find(steps, root, current, &mut Visits(usize::MAX)).map_err(|error| error.to_string())
    };
    for node in nodes {
        match node {
            TemplateNode::Text(text) => out.push_str(text),
            TemplateNode::Path(steps) => {
                for (position, found) in select(steps)?.into_iter().enumerate() {
                    if position > 0 {
                        out.push(' ');
                    }
                    match found {
                        Value::String(text) => out.push_str(text),
                        Value::Null => {}
                        other => out.push_str(&other.to_string()),
                    }
                }
            }
            TemplateNode::Range(steps, body) => {
                for found in select(steps)? {
                    // `{range .items}` iterates over the elements even without `[*]`.
                    match found {
                        Value::Array(items) => {
                            for item in items {
                                render_into(body, root, item, out)?;
                            }
                        }
                        other => render_into(body, root, other, out)?,
                    }
                }
            }
        }
        if out.len() > MAX_OUTPUT_BYTES {
            return Err(format!(
                "the jsonpath template produces more than {MAX_OUTPUT_BYTES} bytes"
            ));
        }
    }
    Ok(())
}

/// Why a path cannot be applied to a value.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum PathError {
    #[error("array index out of bounds: index {index}, length {length}")]
    OutOfBounds { index: i64, length: usize },
    #[error("the step of a slice must be positive")]
    InvalidStep,
    #[error("the path visits too many values")]
    TooManyVisits,
}

/// The length of a string that counts as one visit when it is compared.
const BYTES_PER_VISIT: usize = 64;

/// The number of values that a path may still visit.
pub struct Visits(pub usize);

impl Visits {
    fn spend(&mut self, count: usize) -> Result<(), PathError> {
        self.0 = self.0.checked_sub(count).ok_or(PathError::TooManyVisits)?;
        Ok(())
    }
}

/// Returns the values that a path selects.
///
/// # Errors
///
/// Fails if an index is out of bounds, a slice step is not positive or `visits` runs out.
pub fn find<'a>(
    steps: &[PathStep],
    root: &'a Value,
    current: &'a Value,
    visits: &mut Visits,
) -> Result<Vec<&'a Value>, PathError> {
    let mut found = vec![current];
    let mut descended = false;
    for step in steps {
        let mut next = Vec::new();
        for value in found {
            apply_step(step, root, value, descended, &mut next, visits)?;
        }
        found = next;
        descended = matches!(step, PathStep::Descend);
    }
    Ok(found)
}

/// Applies one step. `lenient` is set after `..` and ignores out-of-bounds indexes.
fn apply_step<'a>(
    step: &PathStep,
    root: &'a Value,
    value: &'a Value,
    lenient: bool,
    out: &mut Vec<&'a Value>,
    visits: &mut Visits,
) -> Result<(), PathError> {
    visits.spend(1)?;
    let previous_count = out.len();
    match step {
        PathStep::Root => out.push(root),
        PathStep::Field(name) => out.extend(value.get(name.as_str())),
        PathStep::Index(index) => {
            let Some(items) = value.as_array() else { return Ok(()) };
            let position = if *index < 0 { items.len() as i64 + index } else { *index };
            match usize::try_from(position).ok().and_then(|position| items.get(position)) {
                Some(item) => out.push(item),
                None if lenient => {}
                None => return Err(PathError::OutOfBounds { index: *index, length: items.len() }),
            }
        }
        PathStep::Slice(from, to, stride) => {
            let Some(items) = value.as_array() else { return Ok(()) };
            let length = items.len() as i64;
            let clamp =
                |index: i64| if index < 0 { (length + index).max(0) } else { index.min(length) };
            let stride = stride.unwrap_or(1);
            if stride <= 0 {
                return Err(PathError::InvalidStep);
            }
            let mut position = clamp(from.unwrap_or(0));
            let end = clamp(to.unwrap_or(length));
            while position < end {
                out.push(&items[position as usize]);
                position = position.saturating_add(stride);
            }
        }
        PathStep::All => match value {
            Value::Array(items) => out.extend(items),
            Value::Object(map) => out.extend(map.values()),
            _ => {}
        },
        PathStep::Descend => descend(value, out),
        PathStep::Union(steps) => {
            for step in steps {
                apply_step(step, root, value, lenient, out, visits)?;
            }
        }
        PathStep::Filter(left, comparison) => {
            let items: Vec<&Value> = match value {
                Value::Array(items) => items.iter().collect(),
                _ => vec![],
            };
            for item in items {
                if matches_filter(left, comparison.as_ref(), root, item, visits)? {
                    out.push(item);
                }
            }
        }
    }
    visits.spend(out.len() - previous_count)
}

fn descend<'a>(value: &'a Value, out: &mut Vec<&'a Value>) {
    out.push(value);
    match value {
        Value::Array(items) => items.iter().for_each(|item| descend(item, out)),
        Value::Object(map) => map.values().for_each(|item| descend(item, out)),
        _ => {}
    }
}

fn matches_filter(
    left: &Operand,
    comparison: Option<&(Comparison, Operand)>,
    root: &Value,
    item: &Value,
    visits: &mut Visits,
) -> Result<bool, PathError> {
    visits.spend(1)?;
    let left = evaluate_operand(left, root, item, visits)?;
    let Some((comparison, right)) = comparison else { return Ok(!left.is_empty()) };
    let right = evaluate_operand(right, root, item, visits)?;
    let (Some(left), Some(right)) = (left.first(), right.first()) else { return Ok(false) };
    let order = match (left, right) {
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Value::String(a), Value::String(b)) => {
            visits.spend(a.len().min(b.len()) / BYTES_PER_VISIT)?;
            Some(a.cmp(b))
        }
        (Value::Array(_) | Value::Object(_), _) => None,
        (a, b) => (a == b).then_some(Ordering::Equal),
    };
    Ok(match comparison {
        Comparison::Equal => order == Some(Ordering::Equal),
        Comparison::NotEqual => order != Some(Ordering::Equal),
        Comparison::Less => order == Some(Ordering::Less),
        Comparison::LessOrEqual => matches!(order, Some(Ordering::Less | Ordering::Equal)),
        Comparison::Greater => order == Some(Ordering::Greater),
        Comparison::GreaterOrEqual => matches!(order, Some(Ordering::Greater | Ordering::Equal)),
    })
}

fn evaluate_operand<'a>(
    operand: &'a Operand,
    root: &'a Value,
    item: &'a Value,
    visits: &mut Visits,
) -> Result<Vec<&'a Value>, PathError> {
    match operand {
        Operand::Literal(value) => Ok(vec![value]),
        Operand::Path(steps) => find(steps, root, item, visits),
    }
}
