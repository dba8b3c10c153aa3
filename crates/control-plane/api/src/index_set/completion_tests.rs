//! Tests of [`CompletionIndexes`].
#![allow(clippy::unwrap_used)]
use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

#[test]
fn parses_and_formats() {
    // (text, limit, its normal form, count)
    let rows = [
        ("", 9, "", 0),
        ("0", 9, "0", 1),
        ("1,3-5,7", 9, "1,3-5,7", 5),
        ("0,1", 9, "0,1", 2),
        ("0-1", 9, "0,1", 2),
        ("0,1,2", 9, "0-2", 3),
        ("1,3-5,7", 5, "1,3,4", 3),
        ("1,x,3-,-4,+5,6-5,7", 9, "1,7", 2),
        ("7,1", 9, "1,7", 2),
        ("0-99999999999,3", 9, "3", 1),
        ("0-2147483647", i32::MAX, "0-2147483646", 2_147_483_647),
        ("4", 0, "", 0),
    ];
    for (text, limit, normal, count) in rows {
        let set = CompletionIndexes::parse(text, limit);
        assert_eq!((set.to_string().as_str(), set.len()), (normal, count), "{text}");
    }
}

/// Reference formatter that handles one index at a time.
fn naive_text(set: &BTreeSet<i32>) -> String {
    let mut text = String::new();
    for index in set.iter().copied() {
        let before = set.contains(&(index - 1));
        let after = set.contains(&(index + 1));
        if before && after {
            continue;
        }
        let inside = before && set.contains(&(index - 2));
        let separator = if text.is_empty() {
            ""
        } else if inside {
            "-"
        } else {
            ","
        };
        text.push_str(&format!("{separator}{index}"));
    }
    text
}

proptest! {
    #[test]
    fn agrees_with_the_naive_set(
        one in prop::collection::btree_set(0i32..60, 0..40),
        other in prop::collection::btree_set(0i32..60, 0..40),
        limit in 0i32..70
    ) {
        let set = CompletionIndexes::default().union(one.iter().copied());
        prop_assert_eq!(set.to_string(), naive_text(&one));
        let truncated: BTreeSet<i32> =
            one.iter().copied().filter(|index| *index < limit).collect();
        let parsed = CompletionIndexes::parse(&set.to_string(), limit);
        prop_assert_eq!(parsed.to_string(), naive_text(&truncated));
        prop_assert_eq!(set.len(), one.len() as i64);
        let union: BTreeSet<i32> = one.union(&other).copied().collect();
        let both = set.union(other.iter().copied());
        prop_assert_eq!(both.to_string(), naive_text(&union));
        let shared = set.intersection(&CompletionIndexes::default().union(other.iter().copied()));
        prop_assert_eq!(shared.len(), one.intersection(&other).count() as i64);
        prop_assert!(shared.iter().eq(one.intersection(&other).copied()));
        for index in 0..70 {
            prop_assert_eq!(both.contains(index), union.contains(&index));
            let end = union
                .contains(&index)
                .then(|| (index..).take_while(|i| union.contains(i)).last().unwrap());
            prop_assert_eq!(both.find_range_end(index), end);
        }
        // The output must pass API validation.
        prop_assert!(
            both.to_string().is_empty()
                || CompletionIndexes::parse_strict(&both.to_string(), 60).is_ok()
        );
    }
}

#[test]
fn parses_index_lists() {
    for (text, ranges) in [
        ("", vec![]),
        ("0", vec![(0, 0)]),
        ("1,3-5,7", vec![(1, 1), (3, 5), (7, 7)]),
        ("0-9", vec![(0, 9)]),
    ] {
        let expected = ranges.into_iter().flat_map(|(low, high)| low..=high);
        assert!(CompletionIndexes::parse_strict(text, 10).unwrap().iter().eq(expected), "{text}");
    }
    for text in [
        "a",
        "1,",
        ",1",
        "-1",
        "1-",
        "1-2-3",
        "5-5",
        "5-3",
        "3,3",
        "3-5,5",
        "4,2",
        "10",
        "0-10",
        " 1",
        "99999999999999999999",
    ] {
        assert!(CompletionIndexes::parse_strict(text, 10).is_err(), "{text}");
    }
    assert_eq!(CompletionIndexes::parse_strict("1,3-5,7", 10).unwrap().len(), 5);
    assert_eq!(CompletionIndexes::parse_valid_items("1,x,3-5,3-2,12", 10).to_string(), "1,3-5");
}

#[test]
fn overlaps() {
    for (first, second, expected) in [
        ("1,3-5", "2,6", None),
        ("1,3-5", "4", Some(4)),
        ("", "1", None),
        ("0-9", "9", Some(9)),
        ("7", "1,7", Some(7)),
    ] {
        let [one, other] =
            [first, second].map(|text| CompletionIndexes::parse_strict(text, 10).unwrap());
        assert_eq!(one.intersection(&other).iter().next(), expected, "{first} {second}");
    }
}
