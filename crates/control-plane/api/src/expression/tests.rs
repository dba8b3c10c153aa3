//! Tests for expressions and the validation rules that are built on them.

use piecework_json::{Value, json};

use super::*;
use crate::custom::schema::{Schema, rules::Rule};

fn schema() -> Schema {
    let string = json!({"type": "string"});
    let integer = json!({"type": "integer"});
    let port = json!({
        "type": "object",
        "required": ["name"],
        "properties": {"name": string, "n": integer},
    });
    let properties = json!({
        "n": integer,
        "ratio": {"type": "number"},
        "a-b": string,
        "namespace": string,
        "note": {"type": "string", "nullable": true},
        "port": {"x-kubernetes-int-or-string": true},
        "ttl": {"type": "string", "format": "duration"},
        "day": {"type": "string", "format": "date"},
        "data": {"type": "string", "format": "byte"},
        "labels": {"type": "object", "additionalProperties": string},
        "extra": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        "tags": {"type": "array", "items": string, "x-kubernetes-list-type": "set"},
        "ports": {
            "type": "array",
            "items": port,
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["name"],
        },
    });
    Schema::parse(&json!({"type": "object", "properties": properties}), "schema").unwrap()
}

fn object() -> Value {
    json!({
        "metadata": {"name": "x"},
        "n": 1, "ratio": 2, "a-b": "c", "namespace": "d", "note": null, "port": "http",
        "ttl": "1d", "day": "2027-01-03", "data": "aGk=", "labels": {"a": "b"}, "extra": {"a": 1},
        "tags": ["a", "b"], "ports": [{"name": "a", "n": 1}, {"name": "b", "n": 2}],
    })
}

/// Returns the error of compiling or checking a rule, or an empty string.
fn check(entry: Value, old: Option<&Value>) -> String {
    let schema = schema();
    let mut budget = Budget::default();
    let error = match Rule::compile(&entry, &schema, "", &mut budget) {
        Ok(rule) => rule.check(&schema, "spec", &object(), old, &mut budget),
        Err(mut errors) => errors.pop(),
    };
    error.map(|error| error.to_string()).unwrap_or_default()
}

fn assert_all_hold(rules: &[&str]) {
    for rule in rules {
        assert_eq!(check(json!({"rule": rule}), None), "");
    }
}

#[test]
fn values_have_the_types_of_their_schema() {
    assert_all_hold(&[
        "self.n + 1 == 2 && self.ratio / 4.0 == 0.5 && type(self.port) == string",
        "self.a__dash__b == 'c' && self.__namespace__ == self.namespace",
        "!has(self.note) && self.?note.orValue('e') == 'e' && self.metadata.name == 'x'",
        "self.ttl == duration('24h') && self.day.getDate() == 3 && self.data == b'hi'",
        "type(self.ttl) == google.protobuf.Duration",
        "self.tags == ['b', 'a'] && ['b', 'a'] != self.tags && ['a', 'b'] == self.tags",
        "self.tags + ['b', 'c'] == ['a', 'b', 'c'] && size(self.ports + self.ports) == 2",
        "{'a': 'b'} == self.labels && 'a' in self.labels && 'b' in self.tags",
        "self.ports.all(a, self.ports.exists_one(b, a.name == b.name))",
        "self.ports.filter(port, port.n > 1).map(port, port.name) == ['b']",
        "self.labels.transformMap(key, value, key + value) == {'a': 'ab'}",
        "self.ports.sortBy(port, -port.n)[0].n == 2 && self.?n.optMap(n, n + 1).value() == 2",
    ]);
}

#[test]
fn functions_agree_with_kubernetes() {
    assert_all_hold(&[
        "[{'a': 1}, {'b': 2}].exists(x, x.b == 2) && ![0, 2].all(x, 2 / x == 2)",
        "timestamp('2027-01-03T00:30:00+02:00').getHours() == 22",
        "timestamp('2027-01-03T12:00:00Z').getHours('Europe/Berlin') == 13",
        "string(duration('1h30m')) == '5400s' && string(1000000.0) == '1e+06'",
        "optional.of(1).orValue(1 / 0) == 1 && 'abc'.indexOf('c', 3) == -1",
        r"!'\u0663'.matches(r'^\d$') && 'a1b22'.findAll('[0-9]+') == ['1', '22']",
        "'a1'.find(self.tags[0]) == 'a' && '%s-%d'.format([self.tags.join(), 1]) == 'ab-1'",
        "[1, 2].sum() == 3 && self.tags.max() == 'b' && self.tags.isSorted()",
        "self.tags.indexOf('b') == 1 && sets.contains(self.tags, ['b'])",
        "quantity('1Gi').isGreaterThan(quantity('1G')) && quantity('1k').sub(1).asInteger() == 999",
        "url('https://[::1]:443/a').getPort() == '443' && !isURL('a/b')",
        "url('/a b?k=1').getEscapedPath() == '/a%20b' && url('/?k=1').getQuery() == {'k': ['1']}",
        "cidr('10.0.0.0/8').containsIP(ip('10.0.0.1'))",
    ]);
}

#[test]
fn formats_list_the_violated_rules() {
    assert_all_hold(&[
        "!format.dns1123Label().validate(self.namespace).hasValue()",
        "format.dns1123Label().validate('a.b').value() == ['must not contain dots']",
        "format.dns1035LabelPrefix().validate('a-') == optional.none()",
        "format.named('date').value().validate('2027-02-30').value() == ['invalid date']",
        "format.named('uuid').value() == format.uuid() && !format.named('other').hasValue()",
    ]);
}

#[test]
fn urls_are_not_repaired() {
    assert_all_hold(&[
        r"!['http://a\nb', 'http://a/%zz', 'http://a ', 'http://%61'].exists(text, isURL(text))",
        "['http://:80', 'http://a:99999', 'a:%zz', '/?%zz'].all(text, isURL(text))",
    ]);
}

#[test]
fn results_keep_their_list_type_item_type_and_offset() {
    assert_all_hold(&[
        "self.ports + self.ports == [self.ports[1], self.ports[0]]",
        "self.tags + ['c'] + ['c', 'a'] == ['c', 'b', 'a'] && (self.tags + ['c'])[2] == 'c'",
        "self.ports.filter(port, false).map(port, self.ttl).sum() == duration('0s')",
        "[self.ratio, 1.0].filter(x, false).sum() + 0.5 == 0.5",
        "string(timestamp('2027-01-03T00:30:00.50+02:00')) == '2027-01-03T00:30:00.5+02:00'",
        "string(self.day) == '2027-01-03T00:00:00Z'",
        "!optional.ofNonZeroValue(timestamp('0001-01-01T00:00:00Z')).hasValue()",
        "optional.ofNonZeroValue(timestamp(0)).hasValue()",
    ]);
}

#[test]
fn rejects_evident_mistakes() {
    for (rule, expected) in [
        ("isSemver('1.0.0')", "1:9: undeclared reference to 'isSemver'"),
        ("other", "undeclared reference to 'other'"),
        ("self.x", "1:5: undefined field 'x'\n | self.x\n | ....^"),
        ("self.ports.all(port, has(port.x))", "undefined field 'x'"),
        ("has(self.metadata.labels)", "undefined field 'labels'"),
        ("self.n == 'a'", "overload for '_==_' applied to '(int, string)'"),
        ("self.n.size() == 1", "overload for 'size' applied to 'int.()'"),
        ("self.n", "cel expression must evaluate to a bool"),
        ("self.ttl > duration('1h30')", "invalid duration argument"),
        ("self.day > timestamp('2027')", "invalid timestamp argument"),
        ("self.note.matches('(')", "invalid matches argument"),
        ("self.n >", "Syntax error"),
        (&format!("true{}", " ".repeat(MAX_SOURCE_BYTES)), "longer than 16384 bytes"),
    ] {
        let error = check(json!({"rule": rule}), None);
        assert!(error.starts_with(".rule: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn transition_rules_compare_by_list_type() {
    let immutable = || json!({"rule": "self == oldSelf", "message": "immutable"});
    assert_eq!(check(immutable(), None), "");
    let mut old = object();
    old["ports"].as_array_mut().unwrap().reverse();
    old["tags"].as_array_mut().unwrap().reverse();
    assert_eq!(check(immutable(), Some(&old)), "");
    for pointer in ["/extra/a", "/ports/0/n", "/note"] {
        let mut old = old.clone();
        *old.pointer_mut(pointer).unwrap() = json!(7);
        assert_eq!(check(immutable(), Some(&old)), r#"spec: Invalid value: "object": immutable"#);
    }
    let optional = || json!({"rule": "oldSelf.hasValue()", "optionalOldSelf": true});
    assert!(check(optional(), None).ends_with("failed rule: oldSelf.hasValue()"));
    assert_eq!(check(optional(), Some(&old)), "");
}

#[test]
fn reports_failures_as_the_rule_asks() {
    let mut entry = json!({
        "rule": "false",
        "message": "fallback",
        "messageExpression": "'n is ' + string(self.n)",
        "reason": "FieldValueForbidden",
        "fieldPath": ".labels['a.b']",
    });
    assert_eq!(check(entry.clone(), None), "spec.labels[a.b]: Forbidden: n is 1");
    entry["messageExpression"] = json!("self.note");
    assert_eq!(check(entry.clone(), None), "spec.labels[a.b]: Forbidden: fallback");
    entry["rule"] = json!("self.note == ''");
    assert!(check(entry, None).ends_with("no such key: note evaluating rule: fallback"));
}

#[test]
fn charges_for_steps_and_memory() {
    let value = json!({"text": "a".repeat(400), "list": Vec::from_iter(0..60)});
    for source in [
        "x.list.all(a, x.list.all(b, true)) || true",
        "x.text.replace('a', x.text) != ''",
        "x.list.map(a, '').join(x.text + x.text + x.text) != ''",
        "[x.list + x.list].map(a, a + a).map(a, a + a).map(a, a + a) != []",
        "sets.equivalent(x.list, x.list)",
        "lists.range(3000) != []",
    ] {
        let expression = Expression::compile(source, &["x"], &mut Budget::default()).unwrap();
        let evaluate = |cost| expression.evaluate(&[("x", &value)], &mut Budget::new(cost));
        assert_eq!(evaluate(100_000), Ok(true), "{source}");
        assert_eq!(evaluate(2_000), Err(EvaluationError::BudgetExhausted), "{source}");
    }
    let error = check(json!({"rule": "lists.range(1000000) != []"}), None);
    assert!(error.contains("call cost exceeds limit for rule"), "{error}");
}

#[test]
fn unread_values_cost_nothing() {
    let value = json!({"list": Vec::from_iter(0..10_000)});
    let expression =
        Expression::compile("x.list[size(x.list) - 1] == 9999", &["x"], &mut Budget::default())
            .unwrap();
    assert_eq!(expression.evaluate(&[("x", &value)], &mut Budget::new(50)), Ok(true));
}

#[test]
fn expressions_share_a_limit_on_pattern_memory() {
    // About half a MiB when compiled.
    let source = format!("x.matches('{}')", "a{1000}".repeat(20));
    let mut budget = Budget::default();
    Expression::compile(&source, &["x"], &mut budget).unwrap();
    let error = (0..64).find_map(|_| Expression::compile(&source, &["x"], &mut budget).err());
    assert!(error.unwrap().to_string().contains("patterns are too large"));
}
