//! kubectl-style JSONPath templates, such as `{.items[*].metadata.name}`.
//!
//! Filters, ranges, slices and quoted text are supported. Functions and script expressions are not.

mod evaluate;
mod parse;

#[cfg(test)]
mod tests;

use piecework_json::Value;

use self::evaluate::{PathError, Visits};

/// The maximum path length, and nesting depth of ranges and filters.
pub const MAX_STEPS: usize = 64;

/// Why a template cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JsonPathError {
    /// The template is malformed.
    #[error("{0}")]
    Syntax(String),
    /// It does not fit the object, or visits too much of it.
    #[error("{0}")]
    Evaluation(String),
}

/// A parsed template.
#[derive(Debug, Clone, PartialEq)]
pub struct Template {
    nodes: Vec<TemplateNode>,
}

#[derive(Debug, Clone, PartialEq)]
enum TemplateNode {
    Text(String),
    Path(Vec<PathStep>),
    /// `{range PATH} … {end}`.
    Range(Vec<PathStep>, Vec<TemplateNode>),
}

#[derive(Debug, Clone, PartialEq)]
enum PathStep {
    /// `$`: the whole value.
    Root,
    /// `.name` or `['name']`.
    Field(String),
    /// `[3]`. Negative indexes count from the end.
    Index(i64),
    /// `[from:to:by]`.
    Slice(Option<i64>, Option<i64>, Option<i64>),
    /// `[*]` or `.*`.
    All,
    /// `..`: this value and all its descendants.
    Descend,
    /// `[0,2]` or `['a','b']`.
    Union(Vec<PathStep>),
    /// `[?(@.a=="b")]`. Tests for existence if there is no comparison.
    Filter(Operand, Option<(Comparison, Operand)>),
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    /// A path relative to the current element (`@`), unless it starts with `Root`.
    Path(Vec<PathStep>),
    Literal(Value),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Template {
    /// Parses a template of literal text and `{path}` expressions.
    ///
    /// # Errors
    ///
    /// Returns a message with the position of the syntax error.
    pub fn parse(text: &str) -> Result<Self, JsonPathError> {
        parse::parse_template(text).map(|nodes| Self { nodes }).map_err(JsonPathError::Syntax)
    }

    /// Like [`Self::parse`], but the braces and leading dot are optional, as in `kubectl wait`.
    ///
    /// # Errors
    ///
    /// Returns a message with the position of the syntax error.
    pub fn parse_relaxed(text: &str) -> Result<Self, JsonPathError> {
        let inner = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text);
        let dotted = if inner.starts_with(['.', '[', '$', '@']) {
            inner.to_string()
        } else {
            format!(".{inner}")
        };
        Self::parse(&format!("{{{dotted}}}"))
    }

    /// Renders the template. Missing fields produce no output.
    ///
    /// # Errors
    ///
    /// Fails on an out-of-bounds index, an invalid slice step or oversized output.
    pub fn render(&self, value: &Value) -> Result<String, JsonPathError> {
        evaluate::render(&self.nodes, value).map_err(JsonPathError::Evaluation)
    }

    /// Returns the values selected by the template's first path, or none if an index is out of
    /// bounds.
    ///
    /// # Errors
    ///
    /// Fails on an invalid slice step, or after visiting `max_visits` values.
    pub fn select_values<'a>(
        &self,
        value: &'a Value,
        max_visits: usize,
    ) -> Result<Vec<&'a Value>, JsonPathError> {
        let found = self.nodes.iter().find_map(|node| match node {
            TemplateNode::Path(steps) => {
                Some(evaluate::find(steps, value, value, &mut Visits(max_visits)))
            }
            _ => None,
        });
        match found {
            None | Some(Err(PathError::OutOfBounds { .. })) => Ok(Vec::new()),
            Some(values) => values.map_err(|error| JsonPathError::Evaluation(error.to_string())),
        }
    }
}
