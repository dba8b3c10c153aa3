//! CEL expressions over JSON values (spec/custom-resources.md 3).
//!
//! The `cel` crate parses and evaluates them. It has neither a type checker nor a measure of cost,
//! so `check` finds the evident mistakes, and `instrument` makes every step charge a [`Budget`].

mod calls;
mod check;
mod cost;
mod formats;
mod instrument;
mod library;
mod opaque;
mod schema_node;
mod values;

#[cfg(test)]
mod tests;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use cel::{ExecutionError, IdedExpr, common::types::CelOptional};
use piecework_json::Value;

pub use self::cost::{Budget, MAX_EXPRESSION_COST, MAX_TOTAL_COST};
use self::{calls::Patterns, check::Checker, cost::Meter};
pub(crate) use self::{check::StaticType, schema_node::SchemaNode};
use crate::{pattern::MAX_COMPILED_PATTERN_BYTES, status::abbreviate, text};

/// The maximum length of an expression.
pub const MAX_SOURCE_BYTES: usize = 16 * 1024;
/// The maximum depth of brackets, and of chains of operators other than `&&` and `||`.
pub const MAX_NESTING: u16 = 64;
const PARSE_COST_PER_BYTE: usize = 10;
/// Covers building the context. A deep expression also pays for the stack that it may need.
const STARTUP_COST: usize = 20;

// Unoptimized, the crate needs 150 KiB of stack to parse a level and 36 KiB to evaluate one, which
// `instrument` doubles. These sizes only reserve address space.
const PARSER_STACK_BYTES: usize = 32 << 20;
const BASE_STACK_BYTES: usize = 1 << 20;
const STACK_BYTES_PER_LEVEL: usize = if cfg!(debug_assertions) { 128 << 10 } else { 32 << 10 };

/// A compiled expression. Clones share it.
#[derive(Debug, Clone)]
pub struct Expression {
    tree: Arc<IdedExpr>,
    depth: usize,
    patterns: Arc<Patterns>,
    used_variables: Vec<String>,
}

/// Why a condition does not compile. The messages are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// The expression is malformed or too costly.
    #[error("compilation failed: {0}")]
    Invalid(String),
    /// The expression has this type instead of the expected one.
    #[error("must evaluate to bool but got {0}")]
    WrongType(&'static str),
}

/// Why an expression has no result. The messages are upstream's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// The expression exceeded [`MAX_EXPRESSION_COST`].
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The expressions that share a budget exceeded [`MAX_TOTAL_COST`].
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will \
         be run"
    )]
    BudgetExhausted,
    /// An operand or the result has the wrong type.
    #[error("no such overload")]
    NoSuchOverload,
    #[error("{0}")]
    Other(String),
}

/// The value of a variable.
#[derive(Clone, Copy)]
pub(crate) enum Binding<'a> {
    Plain(&'a Value),
    Optional(Option<&'a Value>),
}

impl Expression {
    /// Compiles a boolean expression whose `variables` can have any type. Its source and patterns
    /// are charged to `budget`.
    ///
    /// # Errors
    ///
    /// Returns the detail of a field error, with the position of the mistake.
    pub fn compile(
        source: &str,
        variables: &[&str],
        budget: &mut Budget,
    ) -> Result<Self, CompileError> {
        let variables: Vec<_> = variables.iter().map(|name| (*name, StaticType::Dynamic)).collect();
        Self::compile_typed(source, &variables, "bool", budget)
    }

    pub(crate) fn compile_typed(
        source: &str,
        variables: &[(&str, StaticType<'_>)],
        result_type: &str,
        budget: &mut Budget,
    ) -> Result<Self, CompileError> {
        if source.len() > MAX_SOURCE_BYTES {
            let message = format!("the expression is longer than {MAX_SOURCE_BYTES} bytes");
            return Err(CompileError::Invalid(message));
        }
        let meter = budget.start();
        let result = meter.charge(source.len() * PARSE_COST_PER_BYTE).ok().and_then(|()| {
            run_guarded(PARSER_STACK_BYTES, || {
                Self::build(source, variables, result_type, &meter, &mut budget.pattern_bytes)
            })
        });
        if budget.settle(&meter).is_err() || budget.pattern_bytes >= MAX_COMPILED_PATTERN_BYTES {
            let message = "the expressions and their patterns are too large; simplify them";
            return Err(CompileError::Invalid(message.into()));
        }
        result.unwrap_or_else(|| Err(CompileError::Invalid("the parser failed".into())))
    }

    fn build(
        source: &str,
        variables: &[(&str, StaticType<'_>)],
        result_type: &str,
        meter: &Meter,
        pattern_bytes: &mut usize,
    ) -> Result<Self, CompileError> {
        let parser = library::environment().parser().max_recursion_depth(MAX_NESTING);
        let (mut tree, positions) = parser.parse_with_source_info(source).map_err(|failure| {
            let first = failure.errors.first();
            let ((line, column), message) = first.map_or(((1, 1), ""), |e| (e.pos, &e.msg));
            locate_error(source, line.unsigned_abs(), column.unsigned_abs(), message)
        })?;
        let mut checker = Checker::new(variables, meter, pattern_bytes);
        let actual_type = checker.check(&tree).map_err(|mistake| {
            let (offset, _) = positions.offset_for(mistake.node).unwrap_or_default();
            let lines = text::truncate(source, offset as usize).split('\n');
            let column = lines.clone().next_back().unwrap_or_default().chars().count() + 1;
            locate_error(source, lines.count(), column, &mistake.message)
        })?;
        if !actual_type.can_be(result_type) {
            return Err(CompileError::WrongType(actual_type.name()));
        }
        instrument::rewrite(&mut tree, &checker.sum_types);
        Ok(Self {
            tree: Arc::new(tree),
            depth: checker.max_depth,
            patterns: Arc::new(checker.patterns),
            used_variables: checker.used_variables.into_iter().collect(),
        })
    }

    /// Returns true if the expression reads the variable.
    pub fn uses_variable(&self, name: &str) -> bool {
        self.used_variables.iter().any(|used| used == name)
    }

    /// Evaluates the expression and charges its cost to `budget`.
    ///
    /// # Errors
    ///
    /// Fails on a runtime error such as a missing key, and if the cost is too high.
    pub fn evaluate(
        &self,
        variables: &[(&str, &Value)],
        budget: &mut Budget,
    ) -> Result<bool, EvaluationError> {
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| (*name, Binding::Plain(value))).collect();
        self.evaluate_typed(&variables, None, budget)?
            .as_bool()
            .ok_or(EvaluationError::NoSuchOverload)
    }

    /// Evaluates to a boolean or a string. `schema` describes all the variables.
    pub(crate) fn evaluate_typed(
        &self,
        variables: &[(&str, Binding<'_>)],
        schema: Option<&dyn SchemaNode>,
        budget: &mut Budget,
    ) -> Result<Value, EvaluationError> {
        let meter = Arc::new(budget.start());
        let result = run_guarded(BASE_STACK_BYTES + self.depth * STACK_BYTES_PER_LEVEL, || {
            meter.charge(STARTUP_COST + 2 * self.depth)?;
            let convert = |value| values::convert(value, schema, &meter);
            let mut context = calls::build_context(&meter, &self.patterns)?;
            for (name, binding) in variables.iter().filter(|(name, _)| self.uses_variable(name)) {
                let value = match *binding {
                    Binding::Plain(value) => convert(value)?,
                    Binding::Optional(value) => {
                        Box::new(CelOptional::from(value.map(convert).transpose()?))
                    }
                };
                context.add_variable_as_val(*name, value);
            }
            match context.resolve(&self.tree)? {
                cel::Value::Bool(result) => Ok(result.into()),
                cel::Value::String(result) => Ok(result.as_str().into()),
                _ => Err(EvaluationError::NoSuchOverload),
            }
        });
        budget.settle(&meter)?;
        result.unwrap_or_else(|| Err(EvaluationError::Other("internal error".into())))
    }
}

/// Runs `work` with at least `stack_bytes` of stack. Returns `None` if it panics.
fn run_guarded<T>(stack_bytes: usize, work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(|| stacker::maybe_grow(stack_bytes, stack_bytes, work))).ok()
}

/// Formats an error as cel-go does. `line` and `column` count from 1.
fn locate_error(source: &str, line: usize, column: usize, message: &str) -> CompileError {
    let snippet = source.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let dots = ".".repeat(column.saturating_sub(1).min(snippet.len()));
    CompileError::Invalid(format!(
        "ERROR: <input>:{line}:{column}: {message}\n | {snippet}\n | {dots}^"
    ))
}

impl From<ExecutionError> for EvaluationError {
    fn from(error: ExecutionError) -> Self {
        let message = match error {
            ExecutionError::NoSuchOverload(_)
            | ExecutionError::UnexpectedType { .. }
            | ExecutionError::UnsupportedBinaryOperator(..)
            | ExecutionError::UnsupportedIndex(..)
            | ExecutionError::UnsupportedKeyType(_)
            | ExecutionError::ValuesNotComparable(..) => return Self::NoSuchOverload,
            ExecutionError::NoSuchKey(key) => format!("no such key: {key}"),
            ExecutionError::IndexOutOfBounds(cel::Value::Int(index)) => {
                format!("index out of bounds: {index}")
            }
            ExecutionError::DivisionByZero(_) => "division by zero".into(),
            ExecutionError::RemainderByZero(_) => "modulus by zero".into(),
            ExecutionError::Overflow(..) => "integer overflow".into(),
            ExecutionError::FunctionError { message, .. } => message,
            other => other.to_string(),
        };
        Self::Other(abbreviate(&message).into_owned())
    }
}
