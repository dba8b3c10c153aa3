// Each case is the end of a manifest, with the value of its field `x` as JSON or a part of its
// error. `tests/batch/manifests/kubectl.rs` checks that real kubectl agrees with each.
cases! {
    booleans: "x: [y, Yes, ON, true, n, NO, Off, False]"
        => Ok("[true, true, true, true, false, false, false, false]"),
    words_in_mixed_case: "x: [oN, tRUE, nULL, 'yes', inf, -nan, =, <<]"
        => Ok(r#"["oN", "tRUE", "nULL", "yes", "inf", "-nan", "=", "<<"]"#),
    nulls: "x: {a: ~, b: Null, c: , d: 'null'}"
        => Ok(r#"{"a": null, "b": null, "c": null, "d": "null"}"#),
    integers: "x: [0644, 0o555, 08, 0x1F, -0X10, 0b11, +1_000, 0, -9223372036854775808]"
        => Ok("[420, 365, 8, 31, -16, 3, 1000, 0, -9223372036854775808]"),
    floats: "x: [1.5, .5, 1., 1e3, 1.0, 12e-4567, 100000000000000000000000]"
        => Ok("[1.5, 0.5, 1, 1000, 1, 0, 1e23]"),
    identifiers_that_resemble_numbers: "x: [12e4567, 0x1234567890abcdef1234, 0x-1, 1.2.3, ._1, _1]"
        => Ok(r#"["12e4567", "0x1234567890abcdef1234", "0x-1", "1.2.3", "._1", "_1"]"#),
    dates_and_times: "x: [2024-01-01, 1:30, 2024-01-01T00:00:00Z]"
        => Ok(r#"["2024-01-01", "1:30", "2024-01-01T00:00:00Z"]"#),
    infinity: "x: -.inf" => Err("f:4: not valid YAML: a number is not finite; quote it"),
    tags: "x: [!!str 1, !!int '2', !!float 3, ! 4, !mine 5, !!binary aGk=]"
        => Ok(r#"["1", 2, 3, "4", "5", "hi"]"#),
    wrong_tag: "x: !!int a" => Err("does not fit its tag"),
    keys_that_are_not_strings: "x: {on: a, n: b, 'y': c, 010: d, 1.10: e}"
        => Ok(r#"{"true": "a", "false": "b", "y": "c", "8": "d", "1.1": "e"}"#),
    null_as_a_key: "x: {~: a}" => Err("a key is not a string"),
    list_as_a_key: "x: {[a]: b}" => Err("a key is not a string"),
    repeated_key: "x: 1\nx: 2" => Ok("2"),
    merge_replaces_earlier_keys: "x:\n  a: 1\n  <<: {a: 2, b: 2}\n  b: 3"
        => Ok(r#"{"a": 2, "b": 3}"#),
    first_merged_map_wins: "p: &p {a: 1}\nx: {<<: [*p, {a: 2, b: 2}]}" => Ok(r#"{"a": 1, "b": 2}"#),
    quoted_merge_key: "x: {'<<': {a: 1}}" => Ok(r#"{"<<": {"a": 1}}"#),
    merge_of_a_scalar: "x: {<<: a}" => Err("merges only maps"),
    merge_of_an_alias_for_a_list: "p: &p [{a: 1}]\nx: {<<: *p}" => Err("merges only maps"),
    redefined_anchor: "x: [&a 1, *a, &a 2, *a]" => Ok("[1, 1, 2, 2]"),
    alias_inside_its_anchor: "x: &a [*a]" => Err("has no anchor"),
    aliases_that_outweigh_the_text: "a: &a [1, 1, 1, 1, 1, 1, 1, 1, 1]\n\
        b: &b [*a, *a, *a, *a, *a, *a, *a, *a, *a]\nc: &c [*b, *b, *b, *b, *b, *b, *b, *b, *b]\n\
        x: [*c, *c, *c, *c, *c, *c, *c, *c, *c]" => Err("over 99%"),
    escaped_apostrophe: r#"x: ["it\'s", "a\\'", 'b\', c\'d, "\\\'"]"#
        => Ok(r#"["it's", "a\\'", "b\\", "c\\'d", "\\'"]"#),
    escaped_slash: r#"x: "s/a\/b//""# => Err(r"`\/` is not an escape"),
    backslash_before_a_slash: r#"x: ['a\/', b\/, "c\\/"]"# => Ok(r#"["a\\/", "b\\/", "c\\/"]"#),
    unknown_escape: r#"x: "\d""# => Err("single quotes"),
    comment_after_a_quote: "x: \"a\"#b" => Ok(r#""a""#),
    question_mark_in_brackets: "x: [wget, http://web/run?day=1]" => Err("contains `?`; quote it"),
    question_mark_elsewhere: "p: [a: b]\nx:\n- a?b\n- ['c?']" => Ok(r#"["a?b", ["c?"]]"#),
    colon_at_the_end_of_an_item: r#"x: [ls, remote:, {"a":[1]}, "b:,", c:]"#
        => Ok(r#"["ls", "remote:", {"a": [1]}, "b:,", "c:"]"#),
    exclamation_mark_before_a_comma: "x: [a!, 'b!', c !, \"!d,\"]"
        => Ok(r#"["a!", "b!", "c !", "!d,"]"#),
    block_scalars: "x:\n- |\n  a\\' b:, !,\n  ---\n- >-\n  c\n  d"
        => Ok(r#"["a\\' b:, !,\n---\n", "c d"]"#),
    windows_line_ends: "x: |\r\n  a\r\n  b\r\n" => Ok(r#""a\nb\n""#),
    tab_on_an_empty_line: "x: 1\n\t\nz: 2" => Err("f:5: not valid YAML: found a tab"),
    tab_as_indentation: "x:\n\t- 1" => Err("spaces instead of tabs"),
    tab_after_a_colon: "x:\t1\t# a" => Ok("1"),
    control_character: "x: 1\nz: \u{1b}" => Err("f:5: not valid YAML: control characters"),
    unclosed_quote: "x: 'a\nz: b" => Err("from line 4"),
    end_of_the_document: "x: 1\n...\n# a\n--- # b\n---" => Ok("1"),
    text_after_a_separator: "x: 1\n--- {}" => Err("f:5: not valid YAML: text follows `---`"),
    directive: "x: 1\n---\n%YAML 1.1\n---" => Err("not valid YAML"),
}
