//! Sets of completion indexes and their `1,3-5,7` format (spec/jobs.md 2.5 "Index-list text
//! format", 3.1).

/// A set of indexes, stored as sorted, non-adjacent, inclusive ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IndexSet {
    ranges: Vec<(i32, i32)>,
}

impl IndexSet {
    /// Parses an index list, dropping malformed items and indexes at or above `limit`, since a
    /// stored status may contain anything (4.9.1).
    pub fn parse(text: &str, limit: i32) -> Self {
        text.split(',')
            .filter_map(|item| match item.split_once('-') {
                None => parse_index(item).map(|index| (index, index)),
                Some((low, high)) => Some((parse_index(low)?, parse_index(high)?)),
            })
            .map(|(low, high)| (low, high.min(limit.saturating_sub(1))))
            .collect()
    }

    /// Iterates over the indexes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = i32> {
        self.ranges.iter().flat_map(|(low, high)| *low..=*high)
    }

    /// Formats the set, using a hyphen for runs of three or more.
    pub fn format(&self) -> String {
        let items: Vec<String> = self
            .ranges
            .iter()
            .map(|(low, high)| match high - low {
                0 => low.to_string(),
                1 => format!("{low},{high}"),
                _ => format!("{low}-{high}"),
            })
            .collect();
        items.join(",")
    }

    /// Returns the number of indexes.
    pub fn len(&self) -> i64 {
        self.ranges.iter().map(|(low, high)| i64::from(*high) - i64::from(*low) + 1).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns whether `index` is in the set.
    pub fn contains(&self, index: i32) -> bool {
        self.find_range_end(index).is_some()
    }

    /// Returns the end of the range that contains `index`.
    pub fn find_range_end(&self, index: i32) -> Option<i32> {
        let position = self.ranges.partition_point(|(_, high)| *high < index);
        self.ranges.get(position).filter(|(low, _)| *low <= index).map(|(_, high)| *high)
    }

    /// Returns the union of this set and `indexes`.
    pub fn union(&self, indexes: impl IntoIterator<Item = i32>) -> Self {
        self.ranges.iter().copied().chain(indexes.into_iter().map(|index| (index, index))).collect()
    }

    /// Returns the number of indexes that are in both sets.
    pub fn intersection_len(&self, other: &IndexSet) -> i64 {
        let (mut left, mut right) = (self.ranges.iter().peekable(), other.ranges.iter().peekable());
        let mut count = 0;
        while let (Some((a, b)), Some((c, d))) = (left.peek(), right.peek()) {
            count += (i64::from(*b.min(d)) - i64::from(*a.max(c)) + 1).max(0);
            if b < d {
                left.next()
            } else {
                right.next()
            };
        }
        count
    }
}

fn parse_index(text: &str) -> Option<i32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

/// Collects unsorted, possibly overlapping ranges. Inverted ranges are dropped.
impl FromIterator<(i32, i32)> for IndexSet {
    fn from_iter<I: IntoIterator<Item = (i32, i32)>>(items: I) -> Self {
        let mut sorted: Vec<(i32, i32)> =
            items.into_iter().filter(|(low, high)| low <= high).collect();
        sorted.sort_unstable();
        let mut ranges: Vec<(i32, i32)> = Vec::new();
        for (low, high) in sorted {
            match ranges.last_mut() {
                Some((_, end)) if low <= end.saturating_add(1) => *end = (*end).max(high),
                _ => ranges.push((low, high)),
            }
        }
        IndexSet { ranges }
    }
}

#[cfg(test)]
mod tests {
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
            let set = IndexSet::parse(text, limit);
            assert_eq!((set.format().as_str(), set.len()), (normal, count), "{text}");
        }
    }

    /// Reference formatter that handles one index at a time.
    fn naive_text(set: &BTreeSet<i32>) -> String {
        let mut text = String::new();
        for index in set.iter().copied() {
            let (before, after) = (set.contains(&(index - 1)), set.contains(&(index + 1)));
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
            let set = IndexSet::default().union(one.iter().copied());
            prop_assert_eq!(set.format(), naive_text(&one));
            let truncated: BTreeSet<i32> =
                one.iter().copied().filter(|index| *index < limit).collect();
            prop_assert_eq!(IndexSet::parse(&set.format(), limit).format(), naive_text(&truncated));
            prop_assert_eq!(set.len(), one.len() as i64);
            let union: BTreeSet<i32> = one.union(&other).copied().collect();
            let both = set.union(other.iter().copied());
            prop_assert_eq!(both.format(), naive_text(&union));
            prop_assert_eq!(
                set.intersection_len(&IndexSet::default().union(other.iter().copied())),
                one.intersection(&other).count() as i64
            );
            for index in 0..70 {
                prop_assert_eq!(both.contains(index), union.contains(&index));
                let end = union
                    .contains(&index)
                    .then(|| (index..).take_while(|i| union.contains(i)).last().unwrap());
                prop_assert_eq!(both.find_range_end(index), end);
            }
            // The output must pass API validation.
            prop_assert!(
                both.format().is_empty()
                    || piecework_api::validation::indexes::parse(&both.format(), 60).is_ok()
            );
        }
    }
}
