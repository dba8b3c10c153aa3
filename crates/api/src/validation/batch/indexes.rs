//! Parses index lists such as `1,3-5,7` into ranges without expanding them (spec/jobs.md 2.5,
//! "Index-list text format").

/// An error from parsing a list of completion indexes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// The indexes are not strictly ascending.
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    NotIncreasing { previous: i64, current: i64 },
    /// An interval contains more than one `-`.
    #[error(
        "the fragment {0:?} violates the requirement that an index interval can have at most two \
         parts separated by '-'"
    )]
    TooManyParts(String),
    /// An index is not below `completions`.
    #[error("too large index: {0:?}")]
    TooLarge(String),
    /// An index is not an unsigned decimal integer.
    #[error("cannot convert string to integer for index: {0:?}")]
    NotAnInteger(String),
}

/// Parses an index list into strictly ascending inclusive ranges.
///
/// # Errors
///
/// Fails if an item is malformed, out of order or not below `completions`.
pub fn parse(text: &str, completions: i64) -> Result<Vec<(i64, i64)>, IndexError> {
    let mut ranges: Vec<(i64, i64)> = vec![];
    if text.is_empty() {
        return Ok(ranges);
    }
    for item in text.split(',') {
        let (low, high) = parse_range(item, completions)?;
        if let Some((_, previous)) = ranges.last().filter(|(_, previous)| *previous >= low) {
            return Err(IndexError::NotIncreasing { previous: *previous, current: low });
        }
        ranges.push((low, high));
    }
    Ok(ranges)
}

/// Parses an index list, skipping invalid items.
pub fn parse_lenient(text: &str, completions: i64) -> Vec<(i64, i64)> {
    text.split(',').filter_map(|item| parse_range(item, completions).ok()).collect()
}

fn parse_range(item: &str, completions: i64) -> Result<(i64, i64), IndexError> {
    match item.split('-').collect::<Vec<_>>()[..] {
        [single] => parse_index(single, completions).map(|index| (index, index)),
        [low, high] => {
            let (low, high) = (parse_index(low, completions)?, parse_index(high, completions)?);
            if low >= high {
                return Err(IndexError::NotIncreasing { previous: low, current: high });
            }
            Ok((low, high))
        }
        _ => Err(IndexError::TooManyParts(item.to_owned())),
    }
}

fn parse_index(text: &str, completions: i64) -> Result<i64, IndexError> {
    match text.parse::<i64>() {
        Ok(index) if text.bytes().all(|b| b.is_ascii_digit()) => {
            if index < completions {
                Ok(index)
            } else {
                Err(IndexError::TooLarge(text.to_owned()))
            }
        }
        _ => Err(IndexError::NotAnInteger(text.to_owned())),
    }
}

/// Returns the number of indexes in the ranges.
pub fn count(ranges: &[(i64, i64)]) -> i64 {
    ranges.iter().map(|(low, high)| high - low + 1).sum()
}

/// Returns the first index that two ascending range lists share.
pub fn find_overlap(first: &[(i64, i64)], second: &[(i64, i64)]) -> Option<i64> {
    let (mut left, mut right) = (first.iter().peekable(), second.iter().peekable());
    while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
        if a.1 < b.0 {
            left.next();
        } else if b.1 < a.0 {
            right.next();
        } else {
            return Some(a.0.max(b.0));
        }
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn parses_index_lists() {
        for (text, ranges) in [
            ("", vec![]),
            ("0", vec![(0, 0)]),
            ("1,3-5,7", vec![(1, 1), (3, 5), (7, 7)]),
            ("0-9", vec![(0, 9)]),
        ] {
            assert_eq!(parse(text, 10).unwrap(), ranges, "{text}");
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
            assert!(parse(text, 10).is_err(), "{text}");
        }
        assert_eq!(count(&parse("1,3-5,7", 10).unwrap()), 5);
        assert_eq!(parse_lenient("1,x,3-5,3-2,12", 10), [(1, 1), (3, 5)]);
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
            assert_eq!(
                find_overlap(&parse(first, 10).unwrap(), &parse(second, 10).unwrap()),
                expected,
                "{first} {second}"
            );
        }
    }
}
