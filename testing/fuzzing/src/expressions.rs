//! Fuzz target for CEL expressions.

use piecework_api::expression::{Budget, Expression};
use piecework_json::json;

const BUDGET: usize = 20_000;

pub(crate) const TOKENS: &[&str] = &[
    "x.list",
    "x.text",
    " + ",
    " == ",
    " || ",
    " in ",
    ".map(a, ",
    ".all(a, b, ",
    ".?",
    "(",
    ")",
    "[",
    "]",
    "'",
    "dyn(",
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    [
        "has(x.text) && x.list.all(a, x.list.exists_one(b, a == b))",
        "x.text.replace('a', x.text).split('').join('-').matches('^[a-z-]{1,9}$')",
        "x.?other.orValue({'a': [1]}).transformMap(k, v, v + x.list).size() > 0",
        "timestamp('2027-01-03T00:30:00Z') + duration('1h') > timestamp(0)",
        "quantity('1Gi').add(x.list.sum()).isInteger() ? url('/a?b').getHost() == '' : false",
        "'%s'.format([lists.range(9).sortBy(a, -a)]).findAll('[0-9]').distinct() != []",
    ]
    .map(Vec::from)
    .into()
}

pub(crate) fn fuzz_expressions(bytes: &[u8]) {
    let Ok(expression) =
        Expression::compile(&String::from_utf8_lossy(bytes), &["x"], &mut Budget::new(1_000_000))
    else {
        return;
    };
    let value = json!({"text": "abc", "list": [1, 2, 3], "map": {"a": null, "b": 1.5}});
    let _ = expression.evaluate(&[("x", &value)], &mut Budget::new(BUDGET));
}
