//! Tests the values that manifests get, their encodings and their limits.

use piecework_client::untyped::Silent;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{parse, read_all};

const HEADER: &str = "apiVersion: example.com/v1\nkind: X\nmetadata: {name: a}\n";

fn read_field(text: &str) -> Result<Value, String> {
    let parsed = parse("f", &format!("{HEADER}{text}"));
    match parsed.errors.first() {
        Some(error) => Err(error.to_string()),
        None => Ok(parsed.documents[0].object["x"].clone()),
    }
}

fn check(text: &str, expected: Result<&str, &str>) {
    match (read_field(text), expected) {
        (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
        (found, _) => assert_eq!(found, Ok(expected.unwrap().parse().unwrap())),
    }
}

macro_rules! cases {
    ($($name:ident: $text:expr => $expected:expr,)*) => {
        $(#[test]
        fn $name() {
            check($text, $expected);
        })*
    };
}

include!("cases.rs");

#[test]
fn refuses_what_kubectl_would_drop_in_silence() {
    check("x: 1\n...\nz: 2", Err("f:6: "));
    check("x: 1\r---\rz: 2", Err("a second document"));
    check("x: [test, !, -f, a]", Err("single quotes"));
}

#[test]
fn json_has_its_own_escapes_and_whole_numbers() {
    let text = r#"{"apiVersion": "a\/v1", "kind": "X", "metadata": {"name": "a"},
        "x": 1.0}"#;
    let document = &super::parse_for_test(text)[0];
    assert_eq!(document.object["x"], json!(1));
    assert_eq!(document.origin.locate("x").unwrap().line, 2);
}

#[test]
fn reads_each_encoding_that_kubectl_reads() {
    let text = format!("\u{feff}{HEADER}x: größe\r\n");
    let file = tempfile::NamedTempFile::new().unwrap();
    for bytes in [
        text.clone().into_bytes(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        [text.as_bytes(), b"# gr\xf6\xdfe\n"].concat(),
        format!("# a\n---\n{text}").into_bytes(),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let objects = read_all(&[file.path().display().to_string()], &Silent).unwrap();
        assert_eq!(objects[0]["x"], "größe");
    }
}

#[test]
fn plain_size_is_not_limited() {
    let items = read_field(&format!("x: [{}]", "1,".repeat(300_000))).unwrap();
    assert_eq!(items.as_array().unwrap().len(), 300_000);
}

#[test]
fn aliases_of_all_documents_share_one_limit() {
    let document = format!("x: [&a {}{}]\n", "a".repeat(100_000), ", *a".repeat(200));
    assert!(read_field(&document).is_ok());
    check(
        &format!("{document}---\n{HEADER}{document}"),
        Err("f:9: not valid YAML: aliases expand"),
    );
}

#[test]
fn nesting_is_limited_also_through_aliases() {
    let nest = |depth, text| format!("{}{text}{}", "[".repeat(depth), "]".repeat(depth));
    assert!(read_field(&format!("x: {}", nest(127, "a"))).is_ok());
    check(&format!("x: {}", nest(100_000, "a")), Err("nested over 128"));
    check(&format!("p: &p {}\nx: {}", nest(100, "a"), nest(100, "*p")), Err("nested over 128"));
}

proptest! {
    #[test]
    fn punctuation_never_causes_a_panic(text in r#"x: \[?[-a1 \n\t:,?!&*|>%#<'"\\/\[\]{}]{0,12}"#) {
        let _ = read_field(&text);
    }
}
