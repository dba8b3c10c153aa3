use proptest::prelude::*;

use super::*;

#[test]
fn parses_and_formats_indexes() {
    for (text, formatted, len) in [
        ("7", "7", 1),
        ("17, 3", "3,17", 2),
        ("1,2,3,4-9", "1-9", 9),
        ("0-105:10", "0-100:10", 11),
        ("1,5-9,0-100:10", "0,1,5-10,20-100:10", 17),
        ("0-2147483646", "0-2147483646", MAX_INDEX + 1),
    ] {
        let indexes = ItemIndexes::parse(text).unwrap();
        assert_eq!((indexes.to_string().as_str(), indexes.len()), (formatted, len));
    }
}

#[test]
fn index_errors_suggest_a_fix() {
    for (text, fix) in [
        ("", "such as"),
        ("1,", "such as"),
        ("-1", "such as"),
        ("1..5", "such as"),
        ("9-1", "use 1-9"),
        ("1-9:0", "at least 1"),
        ("0-2147483647", "up to"),
        ("0-999999,5", "overlap"),
    ] {
        let error = ItemIndexes::parse(text).unwrap_err().to_string();
        assert!(error.contains(fix), "{text}: {error}");
    }
}

proptest! {
    #[test]
    fn indexes_behave_like_a_sorted_set(
        terms in prop::collection::vec((0..80u32, 0..20u32, 1..5usize), 1..6),
    ) {
        let text = Vec::from_iter(terms.iter().map(|(a, n, step)| format!("{a}-{}:{step}", a + n)));
        let all = terms.iter().flat_map(|(a, n, step)| (*a..=a + n).step_by(*step));
        let model = Vec::from_iter(std::collections::BTreeSet::from_iter(all));
        let indexes = ItemIndexes::parse(&text.join(",")).unwrap();
        for n in 0..101 {
            prop_assert_eq!(indexes.nth(Position(n as i32)), model.get(n as usize).copied());
            let position = model.binary_search(&n).ok().map(|p| Position(p as i32));
            prop_assert_eq!(indexes.position(n), position);
        }
        prop_assert_eq!(ItemIndexes::parse(&indexes.to_string()), Ok(model.into_iter().collect()));
    }
}

#[test]
fn maps_job_status_to_items() {
    let job = serde_json::from_value(serde_json::json!({
        "metadata": {"annotations": {INDEXES_ANNOTATION: "3,17,40,99"}},
        "spec": {"completionMode": "Indexed", "completions": 4, "template": {}},
        "status": {"completedIndexes": "0,2", "failedIndexes": "1"},
    }))
    .unwrap();
    let remaining = ItemIndexes::from_job(&job).unwrap().difference(&ItemIndexes::completed(&job));
    assert_eq!(remaining.to_string(), "17,99");
    assert_eq!(ItemIndexes::failed(&job).to_string(), "17");
}

#[test]
fn finds_any_of_a_million_lines() {
    let line = |n: u32| format!("data/{n}.csv");
    let (inputs, objects) = Inputs::split("files", (0..1_000_000).map(line)).unwrap();
    assert_eq!(Inputs::parse(&inputs.to_string()).as_ref(), Ok(&inputs));
    let boundary = objects[0].data.as_ref().unwrap()[LINES_KEY].lines().count() as u32;
    for index in [0, boundary - 1, boundary, 999_999] {
        let number = inputs.find_chunk(index).unwrap();
        let chunk = inputs.decode_chunk(number, &objects[number]).unwrap();
        assert!(chunk.text().len() <= MAX_CHUNK_BYTES);
        assert_eq!(chunk.line(index), Some(line(index).as_str()));
    }
    assert_eq!(inputs.find_chunk(1_000_000), None);
}

#[test]
fn rejects_invalid_inputs() {
    let split = |lines: &[&str]| Inputs::split("files", lines);
    assert_eq!(split(&[]), Err(InputsError::Empty));
    assert_eq!(split(&["a", "b\0"]), Err(InputsError::InvalidCharacter(2)));
    assert_eq!(split(&[&"x".repeat(MAX_LINE_BYTES + 1)]), Err(InputsError::LineTooLong(1)));
    for text in ["files", "files:", "files:0", "a/b:1", "files:4294967295,1"] {
        assert!(Inputs::parse(text).is_err(), "{text}");
    }
    let (inputs, mut objects) = split(&["a\r", ""]).unwrap();
    let chunk = inputs.decode_chunk(0, &objects[0]).unwrap();
    assert_eq!([0, 1, 2].map(|index| chunk.line(index)), [Some("a\r"), Some(""), None]);
    assert!(inputs.decode_chunk(0, &inputs.build_chunk(0, "a\n".into())).is_err());
    objects[0].metadata.labels = None;
    assert!(inputs.decode_chunk(0, &objects[0]).is_err());
}

#[test]
fn evaluates_placeholders() {
    for expected in [
        ["a/b/c.tar.gz", "a/b/c.tar", "c.tar.gz", "a/b", "c.tar"],
        ["a.d/c", "a.d/c", "c", "a.d", "c"],
        ["c.gz", "c", "c.gz", ".", "c"],
        ["/c", "/c", "c", "/", "c"],
        ["a/", "a/", "a", ".", "a"],
        ["a/b.d//", "a/b", "b.d", "a", "b"],
        [".rc", ".rc", ".rc", ".", ".rc"],
        ["a/.rc.gz", "a/.rc", ".rc.gz", "a", ".rc"],
        ["a/..", "a/..", "..", "a", ".."],
        ["/", "/", "/", "/", "/"],
    ] {
        let row = Parameters::encode(&["other", expected[0]]);
        for (part, value) in PathPart::ALL.into_iter().zip(expected) {
            for (placeholder, line) in [
                (Placeholder::Line(part), expected[0]),
                (Placeholder::Column(1, part), row.as_str()),
            ] {
                assert_eq!(placeholder.evaluate(7, Some(line)).unwrap(), value);
                assert_eq!(
                    Placeholder::from_field_path(&placeholder.field_path()),
                    Some(placeholder)
                );
            }
        }
    }
}

#[test]
fn first_line_that_fills_a_chunk_leaves_no_empty_one() {
    let (inputs, _) = Inputs::split("files", ["\u{1}".repeat(MAX_LINE_BYTES), "b".into()]).unwrap();
    assert_eq!(inputs.to_string(), "files:1,1");
}
