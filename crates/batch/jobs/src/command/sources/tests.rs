//! Tests that lists and tables give the same items however they are saved.
#![allow(clippy::unwrap_used)]

use proptest::{prelude::*, sample::select, test_runner::RngSeed};

use super::*;

/// Saves `bytes` as a file, and returns the values of each item or the error.
fn load(bytes: &[u8], source: impl Fn(String) -> Source) -> Result<Vec<Vec<String>>, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let source = source(file.path().to_str().unwrap().into());
    let grid = Grid::load(&[source], &read_file).map_err(|error| error.to_string())?.unwrap();
    let table = &grid.tables[0];
    let read_row = |row| Vec::from_iter(table.iter_row(row).map(String::from));
    Ok((0..table.count_rows()).map(read_row).collect())
}

fn load_table(bytes: &[u8], has_header: Option<bool>) -> Result<Vec<Vec<String>>, String> {
    load(bytes, |file| Source::Rows { file, has_header })
}

fn load_list(bytes: &[u8], is_null_separated: bool) -> Vec<String> {
    load(bytes, |file| Source::Lines { file, is_null_separated }).unwrap().concat()
}

#[track_caller]
fn assert_items(text: &str, expected: &[[&str; 2]]) {
    assert_eq!(load_table(text.as_bytes(), None).unwrap(), expected);
}

#[track_caller]
fn assert_refused(text: &[u8], has_header: Option<bool>, phrases: &[&str]) {
    let error = load_table(text, has_header).unwrap_err();
    assert!(phrases.iter().all(|phrase| error.contains(phrase)), "{error}");
}

#[test]
fn rows_without_values_are_skipped() {
    assert_items(",\nid,n\na,1\n,\n  \n\"\",\"\"\n , \nb,\n", &[["a", "1"], ["b", ""]]);
}

#[test]
fn spaces_around_a_separator_are_dropped_unless_they_are_quoted() {
    assert_items("id, file\na , a.fq\n\" b\", \"b,c\" \n", &[["a", "a.fq"], [" b", "b,c"]]);
}

#[test]
fn semicolons_separate_values_with_decimal_commas() {
    assert_items("id;rate\na;0,5\n", &[["a", "0,5"]]);
    assert_items("id;rate, in %\na;0,5\nb;1\n", &[["a", "0,5"], ["b", "1"]]);
}

#[test]
fn a_single_column_keeps_its_semicolons() {
    assert_eq!(load_table(b"command\na; b\n", None).unwrap(), [["a; b"]]);
}

#[test]
fn two_possible_separators_are_refused_until_quotes_decide() {
    assert_refused(b"a;0,5\nb;0,7\n", Some(false), &["line 1", "commas and semicolons"]);
    assert_eq!(load_table(b"a;\"0,5\"\n", Some(false)).unwrap(), [["a", "0,5"]]);
}

#[test]
fn a_quote_within_a_tsv_cell_is_text() {
    assert_items(
        "id\tquery\n1\t\"heart attack\" AND x\n2\t\"open\n3\t5\" disk\n",
        &[["1", "\"heart attack\" AND x"], ["2", "\"open"], ["3", "5\" disk"]],
    );
}

#[test]
fn quotes_around_a_tsv_cell_need_a_writer_that_escapes() {
    assert_items("\"id\"\t\"query\"\n1\t\"a b\"\n", &[["1", "a b"]]);
    assert_items("id\tquery\n1\t\"\"\"a b\"\"\"\n", &[["1", "\"a b\""]]);
    assert_refused(b"id\tquery\n1\t\"a b\"\n", None, &["line 2", "triple them"]);
    assert_refused(b"id\tquery\n1\t\"a\n2\tb\"\n", None, &["line 2", "triple them"]);
    assert_refused(b"\"id\"\t\"q\"\n1\t\"a\n2\tb\"\n", None, &["line 2", "as CSV"]);
    assert_refused(b"\"a b\"\t1\nc\t2\n", Some(false), &["line 1", "triple them"]);
    assert_refused(b"1\t\"a b\"\n", Some(false), &["line 1", "triple them"]);
}

#[test]
fn joined_files_lose_their_byte_order_marks() {
    assert_eq!(load_list("\u{feff}a\n\u{feff}b\n".as_bytes(), false), ["a", "b"]);
    assert_items("\u{feff}id,n\n\u{feff}\"a\",1\n", &[["a", "1"]]);
}

#[test]
fn a_repeated_header_is_no_item() {
    let joined = "\u{feff}id,n\na,1\n\u{feff}id,n\nb,2\n";
    assert_refused(joined.as_bytes(), None, &["line 3", "repeats the header"]);
    assert_eq!(load_table(b"a,1\na,1\n", Some(false)).unwrap().len(), 2);
}

fn load_grid(text: &str, has_header: bool, others: &[Source]) -> Grid {
    let table = Source::Rows { file: "t.csv".into(), has_header: Some(has_header) };
    Grid::load(&[&[table][..], others].concat(), &|_| Ok(text.into())).unwrap().unwrap()
}

#[test]
fn a_padded_title_is_no_header() {
    let check = |text| load_grid(text, true, &[]).check_headers(|_| false);
    for text in ["Plate 7,,\nid,n,m\na,1,2\n", "Plate 7,2024,\nid,n,m\na,1,2\n"] {
        assert!(check(text).unwrap_err().to_string().contains("title"));
    }
    check(",id,n,\n0,a,1,\n").unwrap();
}

#[test]
fn a_job_records_which_columns_are_spare() {
    let other = Source::Values { name: "seed".into(), values: vec!["1".into()] };
    let grid = load_grid("a,,b,\n", false, &[other]);
    let parameters = Parameters::parse(&serde_json::json!(grid.list_names()).to_string()).unwrap();
    let recorded = Grid::from_lines(&parameters, &Vec::from_iter(grid.iter_lines()));
    let spare = Vec::from_iter(recorded.columns().map(|column| column.is_spare));
    assert_eq!(spare, [false, false, false, true, false]);
}

#[test]
fn a_stray_quote_in_csv_is_named() {
    assert_refused(b"a,b\n1,\"2\n3,4\n", None, &["line 2", "unclosed quote"]);
    assert_refused(b"a,b\n1,\"2\" or 3\n", None, &["line 2", "text after"]);
}

#[test]
fn a_row_of_another_length_is_named_beside_the_header() {
    let phrases =
        [r#"1 in line 5 ("3")"#, r#"2 in line 2 ("a,b"), which was taken for the header"#];
    assert_refused(b"\r\na,b\r\n\"1\r\n\",2\r\n3\r\n", None, &phrases);
}

#[test]
fn a_title_is_named_beside_the_next_row() {
    assert_refused(b"Plate 7\n\nid,n\na,1\n", None, &[r#"line 1 ("Plate 7")"#, "line 3", "title"]);
    assert_refused(b"Plate 7\nid;n\na;1\n", Some(true), &["line 1", "line 2", "title"]);
}

#[test]
fn a_single_row_needs_a_choice() {
    assert_refused(b"1,2\n,\n", None, &["only one row", "--no-header"]);
    assert_eq!(load_table(b"1,2\n", Some(false)).unwrap(), [["1", "2"]]);
    assert!(load_table(b"1,2\n", Some(true)).unwrap().is_empty());
}

#[test]
fn odd_file_names_survive() {
    assert_eq!(load_list(b"caf\xe9\n a \n", false), [raw_bytes::encode(b"caf\xe9"), " a ".into()]);
    assert_eq!(load_list(b"a\r\nb\0 \0", true), ["a\r\nb", " "]);
}

/// How a program saves lines of text.
#[derive(Debug, Clone)]
struct Style {
    encoding: &'static str,
    /// The lines cycle through these.
    line_ends: Vec<&'static str>,
    has_final_line_end: bool,
    /// An empty row follows each line whose number is a multiple of this.
    gap_period: usize,
}

impl Style {
    fn save(&self, lines: &[String], empty_row: &str) -> Vec<u8> {
        let mut text = String::new();
        for ((number, line), end) in (1..).zip(lines).zip(self.line_ends.iter().cycle()) {
            text.extend([line.as_str(), *end]);
            if number % self.gap_period == 0 {
                text.extend([empty_row, *end]);
            }
        }
        let text = text.trim_end_matches(|c: char| !self.has_final_line_end && "\r\n".contains(c));
        let marked = format!("\u{feff}{text}");
        match self.encoding {
            "UTF-8" => text.into(),
            "UTF-8 with a mark" => marked.into(),
            "UTF-16LE" => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            _ => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        }
    }
}

fn any_style() -> impl Strategy<Value = Style> {
    let encodings = select(vec!["UTF-8", "UTF-8 with a mark", "UTF-16LE", "UTF-16BE"]);
    let line_ends = prop::collection::vec(select(vec!["\n", "\r\n", "\r"]), 1..3);
    (encodings, line_ends, any::<bool>(), 1..6usize).prop_map(
        |(encoding, line_ends, has_final_line_end, gap_period)| Style {
            encoding,
            line_ends,
            has_final_line_end,
            gap_period,
        },
    )
}

fn any_table() -> impl Strategy<Value = Vec<Vec<String>>> {
    (2..5usize).prop_flat_map(|width| {
        let row = prop::collection::vec("[a1é😀]{0,3}|[a1 ,;\"\t\n]{1,4}", width);
        let has_value = |row: &Vec<String>| row.concat().contains(|c: char| !", ;".contains(c));
        prop::collection::vec(row.prop_filter("an item has a value", has_value), 1..5)
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_saved_list_gives_the_same_items(
        items in prop::collection::vec(" ?[a-cé😀,;\"][a-c \t]{0,3}", 0..5),
        style in any_style(),
        empty_row in select(vec!["", "  "]),
    ) {
        prop_assert_eq!(load_list(&style.save(&items, empty_row), false), items);
    }

    #[test]
    fn a_saved_table_gives_the_same_items_or_names_the_cause(
        items in any_table(),
        style in any_style(),
        separator in select(vec![",", ";", "\t"]),
        padding in select(vec!["", " "]),
        quotes_all in any::<bool>(),
        has_header in select(vec![None, Some(true), Some(false)]),
    ) {
        let format_cell = |value: &String| {
            let is_special = value.contains(separator) || value.contains(['"', '\n', '\t']);
            match quotes_all || is_special || value.trim() != value {
                true => format!("\"{}\"", value.replace('"', "\"\"")),
                false => value.clone(),
            }
        };
        let width = items[0].len();
        let names = Vec::from_iter((0..width).map(|number| format!("name {number}")));
        let rows = (has_header != Some(false)).then_some(&names).into_iter().chain(&items);
        let gap = [padding, separator, padding].concat();
        let lines = rows.map(|row| Vec::from_iter(row.iter().map(format_cell)).join(gap.as_str()));
        let bytes = style.save(&Vec::from_iter(lines), &separator.repeat(width - 1));
        match load_table(&bytes, has_header) {
            Ok(loaded) => prop_assert_eq!(loaded, items),
            Err(error) if quotes_all => prop_assert!(false, "{}", error),
            Err(error) if separator == "\t" => prop_assert!(error.contains("triple"), "{}", error),
            Err(error) => prop_assert!(
                has_header == Some(false) && error.contains("commas and semicolons"),
                "{}",
                error
            ),
        }
    }

    #[test]
    fn a_quote_in_plain_tsv_neither_vanishes_nor_swallows_rows(
        items in prop::collection::vec(prop::collection::vec("\"?a( a)?\"?( a)?", 2), 1..5),
        style in any_style(),
    ) {
        let lines = ["x\ty".to_owned()].into_iter().chain(items.iter().map(|row| row.join("\t")));
        match load_table(&style.save(&Vec::from_iter(lines), ""), None) {
            Ok(loaded) => prop_assert_eq!(loaded, items),
            Err(error) => prop_assert!(error.contains("a value in quotes"), "{}", error),
        }
    }
}
