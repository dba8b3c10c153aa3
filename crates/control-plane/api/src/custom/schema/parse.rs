//! Builds a [`Schema`] from `openAPIV3Schema`, and compiles its patterns and rules.

use std::{collections::BTreeMap, sync::Arc};

use piecework_json::{Text, Value, json};

use super::{
    RESOURCE_FIELDS, Schema,
    constraints::{Constraints, NumberBound, SizeBounds},
    keywords::{
        EMBEDDED_RESOURCE, INT_OR_STRING, KeywordChecker, LIST_MAP_KEYS, LIST_TYPE, MAP_TYPE,
        PRESERVE_UNKNOWN, VALIDATIONS,
    },
    path::FieldPath,
    report::{Report, VISIT_STEPS},
    validate::Validator,
};
use crate::{
    custom::schema::rules::{Budget, Rule},
    decode::normalize_integers,
    pattern::Pattern,
    schema::{ListType, value_type::SchemaType},
    status::FieldError,
    string_formats,
    validation::meta::fields::{entries, list, text},
};

/// Maximum nesting of schema nodes. A property takes two levels of JSON, and the documents that
/// publish a schema must stay within [`crate::decode::MAX_DEPTH`].
const MAX_SCHEMA_DEPTH: usize = 50;
/// Maximum number of nodes in the schemas of one definition.
const MAX_SCHEMA_NODES: usize = 100_000;

/// Parses the schemas of one definition, which share their limits, patterns and rules.
#[derive(Default)]
pub struct SchemaParser {
    /// Errors in the structure, which hide those in `validator`.
    report: Report,
    /// Checks defaults, and collects the errors in defaults and rules.
    validator: Validator,
    nodes: usize,
    patterns: BTreeMap<Text, Arc<Pattern>>,
    pattern_bytes: usize,
    /// Compiled rules by their JSON, with the last node that they were compiled for.
    rules: BTreeMap<String, (Value, Vec<Rule>)>,
    rule_budget: Budget,
}

/// The relation of a node to its parent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum NodeRole {
    #[default]
    Root,
    Field,
    Item,
    /// Anywhere within `allOf`, `anyOf`, `oneOf` or `not`.
    Alternative,
    /// One half of `anyOf: [{type: integer}, {type: string}]`.
    IntOrString,
}

/// What a node's ancestors imply for it.
#[derive(Clone, Copy, Default)]
struct Position<'a> {
    role: NodeRole,
    depth: usize,
    /// The enclosing `apiVersion`, `kind` or `metadata` of a resource, and that resource's role.
    resource_field: Option<(&'a str, NodeRole)>,
    /// True below `additionalProperties`, up to the next resource field.
    is_in_map: bool,
    /// The outermost enclosing list whose items have no old values.
    unkeyed_list: Option<FieldPath<'a>>,
}

impl Position<'_> {
    fn descend(self, role: NodeRole) -> Self {
        let stays = self.role == NodeRole::Alternative && role != NodeRole::IntOrString;
        Position { role: if stays { self.role } else { role }, depth: self.depth + 1, ..self }
    }
}

impl SchemaParser {
    /// Parses the schema at `path`, such as `spec.versions[0].schema.openAPIV3Schema`.
    ///
    /// # Errors
    ///
    /// Returns errors below `path` if the schema is not structural, exceeds a limit, or has an
    /// invalid pattern, default or rule.
    pub fn parse(&mut self, source: &Value, path: &str) -> Result<Schema, Vec<FieldError>> {
        let path = FieldPath::Root(path);
        let schema = self.parse_node(source, path, Position::default());
        if self.nodes > MAX_SCHEMA_NODES {
            let detail = format!("a definition may not have more than {MAX_SCHEMA_NODES} schemas");
            self.report.push(FieldError::forbidden(path, detail));
        }
        let stages = [self.report.take_errors(path), self.validator.report.take_errors(path)];
        stages.into_iter().find(|errors| !errors.is_empty()).map_or(Ok(schema), Err)
    }

    fn has_stopped(&self) -> bool {
        self.nodes > MAX_SCHEMA_NODES || self.report.is_full()
    }

    fn parse_node(
        &mut self,
        source: &Value,
        path: FieldPath<'_>,
        position: Position<'_>,
    ) -> Schema {
        self.nodes += 1;
        if position.depth >= MAX_SCHEMA_DEPTH {
            let detail = format!("schemas may not be nested more than {MAX_SCHEMA_DEPTH} deep");
            self.report.push(FieldError::forbidden(path, detail));
            return Schema::default();
        }
        self.check_keywords(source, path, position);
        let keys = list(source, LIST_MAP_KEYS).iter().filter_map(Value::as_str);
        let mut schema = Schema {
            value_type: SchemaType::parse(text(source, "type")),
            format: text(source, "format").into(),
            nullable: source["nullable"] == true,
            int_or_string: source[INT_OR_STRING] == true,
            preserves_unknown_fields: source[PRESERVE_UNKNOWN] == true,
            is_resource: position.role == NodeRole::Root || source[EMBEDDED_RESOURCE] == true,
            list_type: match text(source, LIST_TYPE) {
                "set" => ListType::Set,
                "map" => ListType::Map(keys.map(String::from).collect()),
                _ => ListType::Atomic,
            },
            atomic_map: text(source, MAP_TYPE) == "atomic",
            constraints: self.parse_constraints(source, path, position),
            ..Schema::default()
        };
        self.parse_children(&mut schema, source, path, position);
        if self.report.errors.is_empty() && !self.has_stopped() {
            schema.rules = self.compile_rules(&schema, source, path.field(VALIDATIONS), position);
            let children = schema.properties.values().chain(&schema.additional_properties);
            schema.has_rules = !schema.rules.is_empty()
                || children.chain(&schema.items).any(|child| child.has_rules);
            schema.default = self.parse_default(&schema, source, path.field("default"), position);
            schema.index_defaults();
        }
        schema
    }

    fn check_keywords(&mut self, source: &Value, path: FieldPath<'_>, position: Position<'_>) {
        if !source.is_object() && !source.is_null() {
            return self.report.push(FieldError::invalid(
                path,
                source.clone(),
                "must be an object",
            ));
        }
        let mut checker = KeywordChecker { source, path, report: &mut self.report };
        checker.check_common();
        match position.role {
            NodeRole::Root => {
                checker.check_structural("at the root");
                checker.check_root();
            }
            NodeRole::Field => checker.check_structural("for specified object fields"),
            NodeRole::Item => checker.check_structural("for specified array items"),
            NodeRole::Alternative => checker.check_alternative(),
            NodeRole::IntOrString => {}
        }
        let Some((name, resource)) = position.resource_field else { return };
        if source[EMBEDDED_RESOURCE] == true {
            checker.forbid(EMBEDDED_RESOURCE, "must not be used inside of resource meta");
        }
        let has_default = !source["default"].is_null();
        if has_default && resource == NodeRole::Root {
            checker.forbid("default", &format!("must not be set in top-level {name}"));
        } else if has_default && position.is_in_map {
            let detail = "must not be set inside additionalProperties applying to object metadata";
            checker.forbid("default", detail);
        }
    }

    fn parse_children(
        &mut self,
        schema: &mut Schema,
        source: &Value,
        path: FieldPath<'_>,
        position: Position<'_>,
    ) {
        for (name, property) in entries(&source["properties"]) {
            if self.has_stopped() {
                return;
            }
            let mut inner = position.descend(NodeRole::Field);
            if schema.is_resource && RESOURCE_FIELDS.contains(&name.as_str()) {
                inner.resource_field = Some((name.as_str(), position.role));
                inner.is_in_map = false;
            }
            let property = self.parse_node(property, path.field("properties").key(name), inner);
            schema.properties.insert(name.clone(), Arc::new(property));
        }
        schema.additional_properties = match &source["additionalProperties"] {
            Value::Null => None,
            Value::Bool(_) => Some(Arc::new(Schema { nullable: true, ..Schema::default() })),
            entry => {
                let inner = Position { is_in_map: true, ..position.descend(NodeRole::Field) };
                Some(Arc::new(self.parse_node(entry, path.field("additionalProperties"), inner)))
            }
        };
        if let Some(items) =
            source.get("items").filter(|items| !items.is_null() && !items.is_array())
        {
            let mut inner = position.descend(NodeRole::Item);
            if !matches!(schema.list_type, ListType::Map(_)) {
                inner.unkeyed_list = inner.unkeyed_list.or(Some(path));
            }
            schema.items = Some(Arc::new(self.parse_node(items, path.field("items"), inner)));
        }
    }

    fn parse_constraints(
        &mut self,
        source: &Value,
        path: FieldPath<'_>,
        position: Position<'_>,
    ) -> Option<Box<Constraints>> {
        let is_structural = |name: &str| {
            matches!(name, "default" | "description" | "items" | "properties" | "type")
                || name.starts_with("x-")
        };
        if entries(source).all(|(name, _)| is_structural(name)) {
            return None;
        }
        let bound = |limit: &str, exclusive: &str| {
            Some(NumberBound {
                limit: source[limit].as_f64()?,
                is_exclusive: source[exclusive] == true,
            })
        };
        let size =
            |name: &str| source[name].as_i64().map(|size| usize::try_from(size).unwrap_or(0));
        let sizes = |min: &str, max: &str| SizeBounds {
            min: size(min).unwrap_or(0),
            max: size(max).unwrap_or(usize::MAX),
        };
        let format_name = text(source, "format");
        let format = string_formats::find(format_name);
        let mut allowed = list(source, "enum").to_vec();
        allowed.iter_mut().for_each(normalize_integers);
        let required: Vec<Text> =
            list(source, "required").iter().filter_map(Value::as_str).map(Text::from).collect();
        let steps = required.iter().map(|name| VISIT_STEPS + name.len());
        let steps = steps.chain(allowed.iter().map(|value| value.to_string().len())).sum();
        let not = source.get("not").filter(|not| !not.is_null()).map(|not| {
            Box::new(self.parse_node(
                not,
                path.field("not"),
                position.descend(NodeRole::Alternative),
            ))
        });
        Some(Box::new(Constraints {
            minimum: bound("minimum", "exclusiveMinimum"),
            maximum: bound("maximum", "exclusiveMaximum"),
            multiple_of: source["multipleOf"].as_f64(),
            length: sizes("minLength", "maxLength"),
            items: sizes("minItems", "maxItems"),
            properties: sizes("minProperties", "maxProperties"),
            pattern: self.compile_pattern(text(source, "pattern"), path.field("pattern")),
            format,
            allowed,
            required,
            steps,
            forbids_entries: source["additionalProperties"] == false,
            all_of: self.parse_alternatives(source, "allOf", path, position),
            any_of: self.parse_alternatives(source, "anyOf", path, position),
            one_of: self.parse_alternatives(source, "oneOf", path, position),
            not,
        }))
    }

    fn parse_alternatives(
        &mut self,
        source: &Value,
        keyword: &str,
        path: FieldPath<'_>,
        position: Position<'_>,
    ) -> Vec<Schema> {
        let is_int_or_string = keyword == "anyOf"
            && source.get(keyword).is_some_and(|alternatives| {
                *alternatives == json!([{"type": "integer"}, {"type": "string"}])
            });
        let role = if is_int_or_string { NodeRole::IntOrString } else { NodeRole::Alternative };
        let path = path.field(keyword);
        let position = position.descend(role);
        let mut schemas = Vec::new();
        for (index, alternative) in list(source, keyword).iter().enumerate() {
            if !self.has_stopped() {
                schemas.push(self.parse_node(alternative, path.item(index), position));
            }
        }
        schemas
    }

    fn compile_pattern(&mut self, source: &str, path: FieldPath<'_>) -> Option<Arc<Pattern>> {
        if !source.is_empty() && !self.patterns.contains_key(source) {
            match Pattern::compile(source, &mut self.pattern_bytes) {
                Ok(pattern) => {
                    self.patterns.insert(source.into(), Arc::new(pattern));
                }
                Err(reason) => {
                    let detail = format!(
                        "must be a valid regular expression, but isn't: error parsing regexp: \
                         {reason}"
                    );
                    self.report.push(FieldError::invalid(path, source, detail));
                }
            }
        }
        self.patterns.get(source).cloned()
    }

    fn compile_rules(
        &mut self,
        schema: &Schema,
        source: &Value,
        path: FieldPath<'_>,
        position: Position<'_>,
    ) -> Vec<Rule> {
        let entries = list(source, VALIDATIONS);
        if entries.is_empty() {
            return Vec::new();
        }
        // A generated schema repeats a type wherever it is used, with another description.
        let mut node = source.clone();
        node["description"] = Value::Null;
        node[EMBEDDED_RESOURCE] = schema.is_resource.into();
        let key = source[VALIDATIONS].to_string();
        let cached = self.rules.get(&key).filter(|(other, _)| *other == node);
        let report = &mut self.validator.report;
        let mut rules = Vec::new();
        for (index, entry) in entries.iter().enumerate() {
            if report.is_full() {
                break;
            }
            let path = path.item(index);
            let compiled = match cached {
                Some((_, cached)) => Ok(cached[index].clone()),
                None => Rule::compile(entry, schema, &String::from(path), &mut self.rule_budget),
            };
            match (compiled, position.unkeyed_list) {
                (Ok(rule), Some(list)) if rule.is_transition() => {
                    let detail = format!(
                        "oldSelf cannot be used on the uncorrelatable portion of the schema within \
                         {list}"
                    );
                    report.push(FieldError::invalid(path.field("rule"), rule.source(), detail));
                }
                (Ok(rule), _) => rules.push(rule),
                (Err(errors), _) => report.extend(errors),
            }
        }
        if rules.len() == entries.len() {
            self.rules.insert(key, (node, rules.clone()));
        }
        rules
    }

    fn parse_default(
        &mut self,
        schema: &Schema,
        source: &Value,
        path: FieldPath<'_>,
        position: Position<'_>,
    ) -> Option<Value> {
        let written = source.get("default").filter(|default| !default.is_null())?;
        let mut default = written.clone();
        let problem = if position.resource_field.is_some() {
            // ObjectMeta, and not the schema, decides which fields are known here.
            None
        } else {
            match schema.prune_apply_configuration(&mut default) {
                Ok(unknown) if unknown.is_empty() => None,
                Ok(_) => Some("must not have unknown fields".to_owned()),
                Err(reason) => Some(reason.to_string()),
            }
        };
        // Upstream accepts any default within a map. Objects that receive it are still validated.
        if !position.is_in_map {
            let error = problem.map(|detail| FieldError::invalid(path, written.clone(), detail));
            self.validator.report.extend(error);
            self.validator.check_default(schema, &default, path);
        }
        Some(default)
    }
}
