//! Sets of completion indexes and their `1,3-5,7` format (spec/jobs.md 2.5 "Index-list text
//! format", 3.1).

use std::fmt;

use super::{IndexSet, StepRange};

/// An error from parsing a list of completion indexes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompletionIndexesError {
    /// The indexes are not strictly ascending.
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    NotIncreasing { previous: i32, current: i32 },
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

/// An [`IndexSet`] without steps, in the integer types of the Job API.
///
/// Only [`Self::iter`] takes time in proportion to the number of indexes.
#[derive(Debug, Clone, Default, Eq)]
pub struct CompletionIndexes(IndexSet);

impl CompletionIndexes {
    /// Parses an index list, dropping malformed items and indexes at or above `limit`, since a
    /// stored status may contain anything (spec/jobs.md 4.9.1).
    pub fn parse(text: &str, limit: i32) -> Self {
        let ranges = text.split(',').filter_map(|item| parse_bounds(item, i64::MAX).ok());
        Self::from_ranges(ranges.map(|(low, high)| (low, high.min(limit.saturating_sub(1)))))
    }

    /// Parses an index list as the API server does.
    ///
    /// # Errors
    ///
    /// Fails if an item is malformed, out of order or not below `completions`.
    pub fn parse_strict(text: &str, completions: i64) -> Result<Self, CompletionIndexesError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let mut ranges = Vec::new();
        for item in text.split(',') {
            let (low, high) = parse_range(item, completions)?;
            if let Some(&(_, previous)) = ranges.last()
                && previous >= low
            {
                return Err(CompletionIndexesError::NotIncreasing { previous, current: low });
            }
            ranges.push((low, high));
        }
        Ok(Self::from_ranges(ranges))
    }

    /// Parses the items that [`Self::parse_strict`] would accept on their own.
    pub fn parse_valid_items(text: &str, completions: i64) -> Self {
        Self::from_ranges(text.split(',').filter_map(|item| parse_range(item, completions).ok()))
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = i32> {
        self.0.iter().map(u32::cast_signed)
    }

    /// Returns the number of indexes.
    pub fn len(&self) -> i64 {
        self.0.len().into()
    }

    /// Returns whether the set has no indexes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `index` is in the set.
    pub fn contains(&self, index: i32) -> bool {
        self.find_range_end(index).is_some()
    }

    /// Returns the end of the run of consecutive indexes that contains `index`.
    pub fn find_range_end(&self, index: i32) -> Option<i32> {
        let index = u32::try_from(index).ok()?;
        let (_, range) = self.0.find_range(index)?;
        (range.first <= index).then_some(range.last.cast_signed())
    }

    /// Returns the union of this set and `indexes`, ignoring negative ones.
    pub fn union(&self, indexes: impl IntoIterator<Item = i32>) -> Self {
        Self::from_ranges(self.iter_ranges().chain(indexes.into_iter().map(|index| (index, index))))
    }

    /// Returns the indexes that are in both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        let mut left = self.iter_ranges().peekable();
        let mut right = other.iter_ranges().peekable();
        Self::from_ranges(std::iter::from_fn(|| {
            let one = *left.peek()?;
            let other = *right.peek()?;
            let high = one.1.min(other.1);
            left.next_if(|range| range.1 == high);
            right.next_if(|range| range.1 == high);
            Some((one.0.max(other.0), high))
        }))
    }

    fn iter_ranges(&self) -> impl Iterator<Item = (i32, i32)> {
        self.0.ranges.iter().map(|(_, range)| (range.first.cast_signed(), range.last.cast_signed()))
    }

    /// Merges inclusive ranges, given in any order. Inverted and negative ones are dropped.
    fn from_ranges(ranges: impl IntoIterator<Item = (i32, i32)>) -> Self {
        let mut ranges =
            Vec::from_iter(ranges.into_iter().filter(|(low, high)| (0..=*high).contains(low)));
        ranges.sort_unstable();
        let mut set = IndexSet::default();
        for (low, high) in ranges {
            let first = low.cast_unsigned();
            let last = high.cast_unsigned();
            match set.ranges.last_mut() {
                Some((_, range)) if first <= range.last + 1 => range.last = range.last.max(last),
                _ => set.ranges.push((set.len(), StepRange { first, last, step: 1 })),
            }
        }
        Self(set)
    }
}

impl PartialEq for CompletionIndexes {
    fn eq(&self, other: &Self) -> bool {
        self.0.ranges == other.0.ranges
    }
}

impl fmt::Display for CompletionIndexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

fn parse_range(item: &str, completions: i64) -> Result<(i32, i32), CompletionIndexesError> {
    let (low, high) = parse_bounds(item, completions)?;
    if low >= high && item.contains('-') {
        return Err(CompletionIndexesError::NotIncreasing { previous: low, current: high });
    }
    Ok((low, high))
}

fn parse_bounds(item: &str, completions: i64) -> Result<(i32, i32), CompletionIndexesError> {
    let (low, high) = item.split_once('-').unwrap_or((item, item));
    if high.contains('-') {
        return Err(CompletionIndexesError::TooManyParts(item.to_owned()));
    }
    Ok((parse_index(low, completions)?, parse_index(high, completions)?))
}

fn parse_index(text: &str, completions: i64) -> Result<i32, CompletionIndexesError> {
    let index = text.parse::<i64>().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    let index = index.ok_or_else(|| CompletionIndexesError::NotAnInteger(text.to_owned()))?;
    let index = i32::try_from(index).ok().filter(|_| index < completions);
    index.ok_or_else(|| CompletionIndexesError::TooLarge(text.to_owned()))
}
