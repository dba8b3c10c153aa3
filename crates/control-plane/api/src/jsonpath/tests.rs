//! Tests for JSONPath parsing and evaluation.

use piecework_json::{Value, json};
use proptest::prelude::*;

use super::Template;

fn list() -> Value {
    json!({
        "kind": "List",
        "items": [
            {
                "metadata": {
                    "name": "pi-1",
                    "labels": {"app.kubernetes.io/name": "x", "job-name": "pi"},
                },
                "status": {
                    "phase": "Failed",
                    "n": 3,
                    "conditions": [{"type": "Ready", "status": "False"}],
                },
            },
            {
                "metadata": {"name": "pi-2"},
                "status": {
                    "phase": "Succeeded",
                    "n": 5,
                    "conditions": [{"type": "Ready", "status": "True"}],
                },
            },
            {"metadata": {"name": "pi-3"}, "status": {"phase": "Running", "n": 7, "ok": true}},
        ],
    })
}

#[test]
fn renders_templates() {
    for (template, expected) in [
        ("{.items[*].metadata.name}", "pi-1 pi-2 pi-3"),
        ("{.items[0].metadata.name}", "pi-1"),
        ("{.items[-1].metadata.name}", "pi-3"),
        ("{.items[0:2].metadata.name}", "pi-1 pi-2"),
        ("{.items[::2].metadata.name}", "pi-1 pi-3"),
        ("{.items[1:].metadata.name}", "pi-2 pi-3"),
        ("{.items[0,2].metadata.name}", "pi-1 pi-3"),
        ("{$.kind}", "List"),
        ("{@.kind}", "List"),
        ("{.kind}{\"\\n\"}", "List\n"),
        ("{.kind}{'\\t'}x", "List\tx"),
        ("kind={.kind}.", "kind=List."),
        (
            "{range .items[*]}{.metadata.name}{\"\\t\"}{.status.phase}{\"\\n\"}{end}",
            "pi-1\tFailed\npi-2\tSucceeded\npi-3\tRunning\n",
        ),
        ("{range .items}{.metadata.name},{end}", "pi-1,pi-2,pi-3,"),
        (
            "{range .items[*]}{.metadata.name}:{range \
             .status.conditions[*]}{.type}={.status};{end} {end}",
            "pi-1:Ready=False; pi-2:Ready=True; pi-3: ",
        ),
        ("{.items[?(@.status.phase==\"Failed\")].metadata.name}", "pi-1"),
        ("{.items[?(@.status.phase!='Failed')].metadata.name}", "pi-2 pi-3"),
        ("{.items[?(@.status.n>3)].metadata.name}", "pi-2 pi-3"),
        ("{.items[?(@.status.n <= 3)].metadata.name}", "pi-1"),
        ("{.items[?(@.status.ok)].metadata.name}", "pi-3"),
        ("{.items[?(@.status.ok==true)].metadata.name}", "pi-3"),
        ("{.items[*].status.conditions[?(@.type==\"Ready\")].status}", "False True"),
        ("{.items[0].metadata.labels.app\\.kubernetes\\.io/name}", "x"),
        ("{.items[0].metadata.labels['app.kubernetes.io/name']}", "x"),
        ("{.items[0].metadata.labels.job-name}", "pi"),
        ("{.items[0]['metadata'].name}", "pi-1"),
        (
            "{.items[0].metadata['name','labels']}",
            "pi-1 {\"app.kubernetes.io/name\":\"x\",\"job-name\":\"pi\"}",
        ),
        ("{..name}", "pi-1 pi-2 pi-3"),
        ("{.items[2].status.*}", "7 true Running"),
        ("{.items[0].status.conditions}", "[{\"status\":\"False\",\"type\":\"Ready\"}]"),
        ("{.missing}", ""),
        ("{.missing[*].x}", ""),
        ("{.items[*].missing.deep}", ""),
        ("{ .kind }", "List"),
        ("no braces", "no braces"),
        ("", ""),
    ] {
        let printed = Template::parse(template).and_then(|t| t.render(&list()));
        assert_eq!(printed.as_deref(), Ok(expected), "{template}");
    }
    assert_eq!(
        Template::parse("{.}").and_then(|t| t.render(&json!({"a": 1}))).as_deref(),
        Ok("{\"a\":1}")
    );
}

#[test]
fn rejects_invalid_templates() {
    for (template, expected) in [
        ("{.a", "not closed"),
        ("{.a[}", "expected an index"),
        ("{.a[0}", "expected"),
        ("{.a[?(@.x==]}", "expected @.field"),
        ("{range .items[*]}{.a}", "without {end}"),
        ("{.a}{end}", "without {range}"),
        ("{'x}", "not closed"),
        ("{a}", "expected a path"),
        ("{.a b}", "expected a path"),
        ("{.a[99999999999999999999]}", "not a number"),
    ] {
        let result = Template::parse(template);
        assert!(
            result.as_ref().is_err_and(|error| error.to_string().contains(expected)),
            "{template}: {result:?}"
        );
    }
    let printed = Template::parse("{.items[9].x}").and_then(|t| t.render(&list()));
    assert!(printed.is_err_and(|error| error.to_string().contains("out of bounds")));
}

#[test]
fn accepts_relaxed_syntax() {
    for text in ["{.status.n}", ".status.n", "status.n", "{status.n}"] {
        let object = json!({"status": {"n": 3}});
        let values = Template::parse_relaxed(text).and_then(|t| t.select_values(&object, 10));
        assert_eq!(values, Ok(vec![&json!(3)]), "{text}");
    }
}

#[test]
fn limits_visited_values() {
    let template = Template::parse("{..name}").unwrap();
    assert_eq!(template.select_values(&list(), 1_000).unwrap().len(), 3);
    assert_eq!(
        template.select_values(&list(), 10).unwrap_err().to_string(),
        "the path visits too many values"
    );
}

proptest! {
    #[test]
    fn arbitrary_input_never_panics(text in "[{}.\\[\\]*?@$()='\"a-c0-9:, \\\\end range-]{0,40}") {
        if let Ok(template) = Template::parse(&text) {
            let _ = template.render(&list());
        }
    }
}
