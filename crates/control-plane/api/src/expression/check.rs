//! Finds the mistakes that are evident before evaluation: unknown names, wrong types and invalid
//! literals.
//!
//! A type that is not evident is `Dynamic` and fits everywhere, so no valid expression is rejected.

use std::collections::{BTreeMap, BTreeSet};

use cel::{
    IdedExpr,
    common::{
        ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, operators},
        types::{Kind, Type},
    },
};

use self::StaticType::{Dynamic, List, Map, Metadata, Object, Optional, Scalar};
use super::{
    MAX_NESTING, SchemaNode,
    calls::{self, Patterns},
    cost::Meter,
    library::environment,
    values,
};
use crate::schema::value_type::SchemaType;

/// The variable in which the crate's macros collect their result.
pub(super) const ACCUMULATOR: &str = "@result";
/// The maximum depth of a syntax tree after macros were expanded.
const MAX_TREE_DEPTH: usize = 2 * MAX_NESTING as usize;
/// The maximum length of a variable or field name, which is looked up at a fixed cost.
const MAX_NAME_BYTES: usize = 256;

const BOOL: StaticType = Scalar("bool");
const INT: StaticType = Scalar("int");
const STRING: StaticType = Scalar("string");
const DURATION: &str = "google.protobuf.Duration";
const TIMESTAMP: &str = "google.protobuf.Timestamp";

/// The item type in each call of `sum`, by node ID.
pub(super) type SumTypes = BTreeMap<u64, &'static str>;

/// What is known about the type of a value.
#[derive(Debug, Clone)]
pub(crate) enum StaticType<'a> {
    Dynamic,
    /// A type without elements or fields, by its name in CEL.
    Scalar(&'static str),
    List(Box<Self>),
    Map(Box<Self>),
    Optional(Box<Self>),
    Object(&'a dyn SchemaNode),
    /// The `metadata` of a resource, with its schema if it is declared.
    Metadata(Option<&'a dyn SchemaNode>),
}

impl<'a> StaticType<'a> {
    pub(crate) fn from_schema(schema: &'a dyn SchemaNode) -> Self {
        match schema.value_type() {
            None => Dynamic,
            Some(_) if schema.is_int_or_string() => Dynamic,
            Some(SchemaType::Boolean) => BOOL,
            Some(SchemaType::Integer) => INT,
            Some(SchemaType::Number) => Scalar("double"),
            Some(SchemaType::String) => match schema.format() {
                "byte" => Scalar("bytes"),
                "duration" => Scalar(DURATION),
                "date" | "date-time" => Scalar(TIMESTAMP),
                _ => STRING,
            },
            Some(SchemaType::Array) => {
                List(Box::new(schema.items().map_or(Dynamic, Self::from_schema)))
            }
            Some(SchemaType::Object) => match schema.map_values() {
                Some(values) => Map(Box::new(Self::from_schema(values))),
                None => Object(schema),
            },
        }
    }

    fn from_declaration(declared: &'static Type) -> Self {
        let is_generic = matches!(declared.kind(), Kind::Dyn | Kind::TypeParam);
        if is_generic || declared.parameters().len() > 0 {
            Dynamic
        } else {
            Scalar(declared.name())
        }
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Dynamic => "dyn",
            Scalar(name) => name,
            List(_) => "list",
            Map(_) => "map",
            Optional(_) => "optional_type",
            Object(_) | Metadata(_) => "object",
        }
    }

    pub(super) fn can_be(&self, name: &str) -> bool {
        matches!(self, Dynamic) || name == "dyn" || self.name() == name
    }

    fn select(&self, field: &str) -> Result<Self, String> {
        let find = |schema: &'a dyn SchemaNode| {
            schema.field(field).or_else(|| schema.field(&values::unescape(field)))
        };
        let declared = match (self, field) {
            (Dynamic, _) => return Ok(Dynamic),
            (Map(value), _) => return Ok((**value).clone()),
            (Optional(value), _) => return Ok(value.select(field)?.into_optional()),
            (Object(schema), "apiVersion" | "kind") if schema.is_resource() => return Ok(STRING),
            (Object(schema), "metadata") if schema.is_resource() => {
                return Ok(Metadata(find(*schema)));
            }
            (Metadata(_), "name" | "generateName") => return Ok(STRING),
            (Object(schema), _) => find(*schema),
            (Metadata(schema), _) => schema.and_then(find),
            _ => return Err(format!("type '{}' does not support field selection", self.name())),
        };
        declared.map(Self::from_schema).ok_or_else(|| format!("undefined field '{field}'"))
    }

    /// Returns a type that covers both.
    fn unify(self, other: Self) -> Self {
        if matches!(self, Scalar(name) if name == other.name()) { self } else { Dynamic }
    }

    fn element(&self) -> Self {
        match self {
            List(element) | Map(element) => (**element).clone(),
            Optional(value) => value.element().into_optional(),
            _ => Dynamic,
        }
    }

    pub(crate) fn into_optional(self) -> Self {
        if matches!(self, Optional(_)) { self } else { Optional(Box::new(self)) }
    }
}

pub(super) struct Mistake {
    /// The ID of the offending node.
    pub(super) node: u64,
    pub(super) message: String,
}

/// Walks a syntax tree, and collects what evaluation needs.
pub(super) struct Checker<'a> {
    variables: &'a [(&'a str, StaticType<'a>)],
    /// The variables of the enclosing macros, innermost last.
    locals: Vec<(String, StaticType<'a>)>,
    meter: &'a Meter,
    pattern_bytes: &'a mut usize,
    depth: usize,
    pub(super) max_depth: usize,
    pub(super) patterns: Patterns,
    pub(super) sum_types: SumTypes,
    pub(super) used_variables: BTreeSet<String>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(
        variables: &'a [(&'a str, StaticType<'a>)],
        meter: &'a Meter,
        pattern_bytes: &'a mut usize,
    ) -> Self {
        Self {
            variables,
            locals: Vec::new(),
            meter,
            pattern_bytes,
            depth: 0,
            max_depth: 0,
            patterns: Patterns::new(),
            sum_types: SumTypes::new(),
            used_variables: BTreeSet::new(),
        }
    }

    /// Returns the type of `node`, or its first mistake.
    pub(super) fn check(&mut self, node: &IdedExpr) -> Result<StaticType<'a>, Mistake> {
        self.depth += 1;
        self.max_depth = self.max_depth.max(self.depth);
        let result = match &node.expr {
            _ if self.depth > MAX_TREE_DEPTH => Err("the expression is nested too deeply".into()),
            other if has_long_name(other) => {
                Err(format!("a name is longer than {MAX_NAME_BYTES} bytes"))
            }
            Expr::Literal(literal) => Ok(match literal {
                LiteralValue::Boolean(_) => BOOL,
                LiteralValue::Bytes(_) => Scalar("bytes"),
                LiteralValue::Double(_) => Scalar("double"),
                LiteralValue::Int(_) => INT,
                LiteralValue::Null => Dynamic,
                LiteralValue::String(_) => STRING,
                LiteralValue::UInt(_) => Scalar("uint"),
            }),
            Expr::Ident(name) => self.look_up(name),
            other if is_qualified_type(other) => Ok(Dynamic),
            Expr::Select(select) => {
                let field = self.check(&select.operand)?.select(&select.field);
                field.map(|field| if select.test { BOOL } else { field })
            }
            Expr::List(list) => {
                let types = list.elements.iter().map(|element| self.check(element));
                let common =
                    types.collect::<Result<Vec<_>, _>>()?.into_iter().reduce(StaticType::unify);
                Ok(List(Box::new(
                    common.filter(|_| list.optional_indices.is_empty()).unwrap_or(Dynamic),
                )))
            }
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        self.check(&entry.key)?;
                        self.check(&entry.value)?;
                    }
                }
                Ok(Map(Box::new(Dynamic)))
            }
            Expr::Call(call) => Ok(self.check_call(node.id, call)?),
            Expr::Comprehension(fold) => Ok(self.check_comprehension(fold)?),
            Expr::Struct(message) => Err(format_undeclared(&message.type_name)),
            Expr::Unspecified => Err("unsupported syntax".into()),
        };
        self.depth -= 1;
        result.map_err(|message| Mistake { node: node.id, message })
    }

    fn look_up(&mut self, name: &str) -> Result<StaticType<'a>, String> {
        if let Some((_, found)) = self.locals.iter().rfind(|(local, _)| local == name) {
            return Ok(found.clone());
        }
        let name = name.trim_start_matches('.');
        if let Some((_, found)) = self.variables.iter().find(|(variable, _)| *variable == name) {
            self.used_variables.insert(name.to_owned());
            return Ok(found.clone());
        }
        environment()
            .types()
            .find_type(name)
            .map(|_| Dynamic)
            .ok_or_else(|| format_undeclared(name))
    }

    fn check_comprehension(&mut self, fold: &ComprehensionExpr) -> Result<StaticType<'a>, Mistake> {
        let range = self.check(&fold.iter_range)?;
        let accumulator = self.check(&fold.accu_init)?;
        let first = match (&range, &fold.iter_var2) {
            (List(_), None) => range.element(),
            (List(_) | Map(_) | Dynamic, _) => Dynamic,
            _ => {
                let message = format!(
                    "expression of type '{}' cannot be range of a comprehension (must be list, \
                     map, or dynamic)",
                    range.name()
                );
                return Err(Mistake { node: fold.iter_range.id, message });
            }
        };
        let outer_count = self.locals.len();
        self.locals.extend([(fold.accu_var.clone(), accumulator), (fold.iter_var.clone(), first)]);
        self.locals.extend(fold.iter_var2.clone().map(|name| (name, range.element())));
        if let collected @ List(_) = self.check(&fold.loop_step)? {
            self.locals[outer_count].1 = collected;
        }
        let result = self.check(&fold.result);
        self.locals.truncate(outer_count);
        result
    }

    fn check_call(&mut self, node: u64, call: &CallExpr) -> Result<StaticType<'a>, Mistake> {
        let qualified = find_qualified_function(call);
        let name = qualified.as_deref().unwrap_or(&call.func_name);
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let operands: Vec<&IdedExpr> = target.into_iter().chain(&call.args).collect();
        let types =
            operands.iter().map(|operand| self.check(operand)).collect::<Result<Vec<_>, _>>()?;
        self.check_literal(name, &operands)?;
        let fail = |message| Mistake { node, message };
        let result = match (name, &types[..]) {
            (operators::OPT_SELECT, [operand, _]) => {
                let field = as_string_literal(operands[1]).unwrap_or_default();
                Some(operand.select(field).map_err(fail)?.into_optional())
            }
            // The step of `map` or `filter`: `@result + [item]`, or `condition ? step : @result`.
            (operators::ADD | operators::CONDITIONAL, [_, list @ List(_), ..])
                if call.args.iter().any(is_accumulator) =>
            {
                infer_operator(name, &types).map(|_| list.clone())
            }
            ("sum", [List(item)]) if target.is_some() => {
                self.sum_types.insert(node, item.name());
                Some(Dynamic)
            }
            _ if is_operator(name) => infer_operator(name, &types),
            ("value", [Optional(value)]) => Some((**value).clone()),
            ("find", [_, _]) => Some(STRING),
            ("findAll", [_, _] | [_, _, _]) => Some(List(Box::new(STRING))),
            _ if environment().function(name).is_none() => {
                return Err(fail(format_undeclared(name)));
            }
            _ => infer_function(name, target.is_some(), &types),
        };
        result.ok_or_else(|| {
            let mut names: Vec<_> = types.iter().map(StaticType::name).collect();
            let receiver = target.map(|_| format!("{}.", names.remove(0))).unwrap_or_default();
            let signature = format!("{receiver}({})", names.join(", "));
            fail(format!("found no matching overload for '{name}' applied to '{signature}'"))
        })
    }

    fn check_literal(&mut self, function: &str, operands: &[&IdedExpr]) -> Result<(), Mistake> {
        let (("duration" | "timestamp", [operand])
        | ("matches" | "find" | "findAll", [_, operand, ..])) = (function, operands)
        else {
            return Ok(());
        };
        let Some(text) = as_string_literal(operand) else { return Ok(()) };
        let result = match function {
            "duration" => values::to_duration(crate::duration::parse(text)).map(drop),
            "timestamp" => values::parse_timestamp(text).map(drop),
            _ => calls::compile_pattern(text, self.meter, self.pattern_bytes).map(|pattern| {
                self.patterns.insert(text.to_owned(), pattern);
            }),
        };
        result.map_err(|_| Mistake {
            node: operand.id,
            message: format!("invalid {function} argument"),
        })
    }
}

/// Returns the type of an operator's result, or `None` if the operands do not fit.
fn infer_operator<'a>(name: &str, operands: &[StaticType<'a>]) -> Option<StaticType<'a>> {
    use operators::*;
    let is_number = |operand: &StaticType| matches!(operand, Scalar("int" | "uint" | "double"));
    match (name, operands) {
        (LOGICAL_AND | LOGICAL_OR | LOGICAL_NOT, _) => {
            operands.iter().all(|operand| operand.can_be("bool")).then_some(BOOL)
        }
        (CONDITIONAL, [condition, left, right]) => {
            (condition.can_be("bool") && left.can_be(right.name())).then_some(Dynamic)
        }
        (EQUALS | NOT_EQUALS, [left, right]) => left.can_be(right.name()).then_some(BOOL),
        (LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, [left, right]) => {
            (left.can_be(right.name()) || operands.iter().all(is_number)).then_some(BOOL)
        }
        (IN, [_, container]) => matches!(container, Dynamic | List(_) | Map(_)).then_some(BOOL),
        (ADD, [left @ List(_), right]) => {
            Some(List(Box::new(left.element().unify(right.element()))))
        }
        (INDEX, [container, _]) => Some(container.element()),
        (OPT_INDEX, [container, _]) => Some(container.element().into_optional()),
        (_, [Scalar(TIMESTAMP), _] | [_, Scalar(TIMESTAMP)]) => Some(Dynamic),
        (_, [Scalar(left), Scalar(right)]) => (left == right).then_some(Scalar(left)),
        _ => Some(Dynamic),
    }
}

/// Returns the type of a function's result, or `None` if no overload fits.
fn infer_function<'a>(
    name: &str,
    is_method: bool,
    arguments: &[StaticType],
) -> Option<StaticType<'a>> {
    let fits = |(declared, actual): (&Type, &StaticType)| {
        declared.kind() == Kind::TypeParam || actual.can_be(declared.name())
    };
    environment()
        .function(name)?
        .overloads()
        .filter(|overload| {
            overload.is_member_function() == is_method
                && overload.arg_types().len() == arguments.len()
                && overload.arg_types().zip(arguments).all(fits)
        })
        .map(|overload| match name {
            // The crate does not declare the results of all conversions.
            "double" => Scalar("double"),
            "duration" => Scalar(DURATION),
            "uint" => Scalar("uint"),
            _ => StaticType::from_declaration(overload.result_type()),
        })
        .reduce(StaticType::unify)
}

/// Returns true for the names that the parser gives to operators, such as `_+_`.
pub(super) fn is_operator(name: &str) -> bool {
    name == operators::IN || !name.contains(char::is_alphanumeric) && name.contains(|c| c != '_')
}

/// Returns the name of a function such as `sets.contains`, which is parsed as a method.
pub(super) fn find_qualified_function(call: &CallExpr) -> Option<String> {
    let Expr::Ident(namespace) = &call.target.as_ref()?.expr else { return None };
    Some(format!("{namespace}.{}", call.func_name))
        .filter(|name| environment().function(name).is_some())
}

/// Returns true for a name such as `google.protobuf.Duration`, which is parsed as a field.
pub(super) fn is_qualified_type(node: &Expr) -> bool {
    fn join(node: &Expr) -> Option<String> {
        match node {
            Expr::Ident(name) => matches!(name.as_str(), "google" | "net").then(|| name.clone()),
            Expr::Select(select) => Some(join(&select.operand.expr)? + "." + &select.field),
            _ => None,
        }
    }
    join(node).is_some_and(|name| environment().types().find_type(&name).is_some())
}

pub(super) fn is_accumulator(node: &IdedExpr) -> bool {
    matches!(&node.expr, Expr::Ident(name) if name == ACCUMULATOR)
}

fn has_long_name(node: &Expr) -> bool {
    let is_long = |name: &String| name.len() > MAX_NAME_BYTES;
    match node {
        Expr::Select(select) => is_long(&select.field),
        Expr::Comprehension(fold) => {
            fold.iter_var2.iter().chain([&fold.iter_var, &fold.accu_var]).any(is_long)
        }
        _ => false,
    }
}

fn as_string_literal(node: &IdedExpr) -> Option<&str> {
    match &node.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

fn format_undeclared(name: &str) -> String {
    format!("undeclared reference to '{name}' (in container '')")
}
