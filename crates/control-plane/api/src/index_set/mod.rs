//! An ordered set of indexes, written as `1,5-9,0-100:10`.
//!
//! [`CompletionIndexes`] restricts it to the format of the Job API, which has no steps.

mod bitmap;
mod completion;
#[cfg(test)]
mod completion_tests;
mod job;

use std::{fmt, str::FromStr};

pub use completion::{CompletionIndexes, CompletionIndexesError};

/// The highest index, chosen so that the size of any set fits in `spec.completions`.
pub const MAX_INDEX: u32 = i32::MAX as u32 - 1;
/// Overlapping ranges are merged index by index, so they are accepted only up to this total size.
const MAX_OVERLAPPING_INDEXES: u64 = 10_000;

/// An error from parsing [`IndexSet`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IndexesError {
    #[error("{0:?} is not an index or a range: use a list such as 7, 0-99 or 1,5-9,20-100:10")]
    Malformed(String),
    #[error("the range {first}-{last} is backwards: use {last}-{first}")]
    Backwards { first: u32, last: u32 },
    #[error("the step of {0:?} is zero: use a step of at least 1")]
    ZeroStep(String),
    #[error("{0} is too large: use numbers up to {MAX_INDEX}")]
    TooLarge(String),
    #[error("the ranges {0} and {1} overlap: start each range after the end of the previous one")]
    Overlap(String, String),
}

/// A place in an [`IndexSet`], counted from 0. Among a Job's items, it is the completion index that
/// Pods and the Job's status carry.
///
/// It wraps the Job API's `i32`, whereas item indexes are `u32`, so neither passes for the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position(pub i32);

/// A set of indexes. Its size in memory depends on the number of ranges, not of indexes.
///
/// ```
/// use piecework_api::index_set::{IndexSet, Position};
///
/// let indexes = IndexSet::parse("3,10-40:10").unwrap();
/// assert_eq!((indexes.len(), indexes.nth(Position(2))), (5, Some(20)));
/// assert_eq!(indexes.select("0,3-4").to_string(), "3,30,40");
/// ```
#[derive(Debug, Clone, Default)]
pub struct IndexSet {
    /// Ascending and disjoint, each with the number of indexes before it.
    ranges: Vec<(u32, StepRange)>,
}

/// A non-empty arithmetic sequence that includes both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StepRange {
    first: u32,
    last: u32,
    step: u32,
}

impl IndexSet {
    /// Parses comma-separated `N`, `FIRST-LAST` and `FIRST-LAST:STEP` terms, in any order, and
    /// those of [`Self::to_compact_string`].
    ///
    /// # Errors
    ///
    /// Fails if `text` is empty, a term is invalid, or ranges of a large set overlap.
    pub fn parse(text: &str) -> Result<Self, IndexesError> {
        let mut ranges = Vec::new();
        for term in text.split(',') {
            match bitmap::parse(term) {
                Some(indexes) => ranges.extend(indexes),
                None => ranges.push(StepRange::parse(term)?),
            }
        }
        ranges.sort_unstable();
        let Some(pair) = ranges.windows(2).find(|pair| pair[0].last >= pair[1].first) else {
            return Ok(Self::from_ascending(ranges));
        };
        let total: u64 = ranges.iter().map(|range| u64::from(range.len())).sum();
        if total > MAX_OVERLAPPING_INDEXES {
            return Err(IndexesError::Overlap(pair[0].to_string(), pair[1].to_string()));
        }
        Ok(ranges.into_iter().flat_map(StepRange::iter).collect())
    }

    /// Returns the indexes from 0 to `count - 1`.
    pub fn from_count(count: u32) -> Self {
        Self::from_ascending(count.checked_sub(1).map(|last| StepRange { first: 0, last, step: 1 }))
    }

    /// Maps completion indexes, in the format of `status.completedIndexes`, to item indexes.
    /// Malformed text selects nothing.
    pub fn select(&self, completion_indexes: &str) -> Self {
        let positions = Self::parse(completion_indexes).unwrap_or_default();
        let indexes = positions.iter().map_while(|n| self.nth(Position(n.cast_signed())));
        Self::from_ascending(indexes.map(StepRange::single))
    }

    /// Returns the indexes that are not in `other`.
    pub fn difference(&self, other: &Self) -> Self {
        let remaining = self.iter().filter(|index| !other.contains(*index));
        Self::from_ascending(remaining.map(StepRange::single))
    }

    /// Returns the indexes that are in both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        self.difference(&self.difference(other))
    }

    /// Returns the number of indexes.
    pub fn len(&self) -> u32 {
        self.ranges.last().map_or(0, |(before, range)| before + range.len())
    }

    /// Returns whether the set has no indexes.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the highest index.
    pub fn last(&self) -> Option<u32> {
        self.ranges.last().map(|(_, range)| range.last)
    }

    /// Returns the index at `position`.
    pub fn nth(&self, position: Position) -> Option<u32> {
        let position = u32::try_from(position.0).ok()?;
        let end = self.ranges.partition_point(|(before, _)| *before <= position);
        let (before, range) = self.ranges[..end].last()?;
        let offset = position - before;
        (offset < range.len()).then(|| range.first + offset * range.step)
    }

    /// Returns the position of `index`. This is the inverse of [`Self::nth`].
    pub fn position(&self, index: u32) -> Option<Position> {
        let (before, range) = self.find_range(index)?;
        let distance = index.checked_sub(range.first)?;
        distance
            .is_multiple_of(range.step)
            .then(|| Position((before + distance / range.step).cast_signed()))
    }

    /// Returns whether `index` is in the set.
    pub fn contains(&self, index: u32) -> bool {
        self.position(index).is_some()
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.ranges.iter().flat_map(|(_, range)| range.iter())
    }

    /// Returns the first range that ends at or after `index`.
    fn find_range(&self, index: u32) -> Option<&(u32, StepRange)> {
        self.ranges.get(self.ranges.partition_point(|(_, range)| range.last < index))
    }

    fn from_ascending(ranges: impl IntoIterator<Item = StepRange>) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.push(range));
        set
    }

    /// Appends a range. Three evenly spaced single indexes are joined into one.
    fn push(&mut self, new: StepRange) {
        match &mut self.ranges[..] {
            [.., (_, previous)]
                if new.first - previous.last == previous.step
                    && (new.len() == 1 || new.step == previous.step) =>
            {
                previous.last = new.last;
            }
            [.., (_, first), (_, second)]
                if [first.len(), second.len(), new.len()] == [1; 3]
                    && second.first - first.first == new.first - second.first =>
            {
                first.last = new.last;
                first.step = new.first - second.first;
                self.ranges.pop();
            }
            _ => self.ranges.push((self.len(), new)),
        }
    }
}

impl PartialEq for IndexSet {
    fn eq(&self, other: &Self) -> bool {
        self.ranges == other.ranges || (self.len() == other.len() && self.iter().eq(other.iter()))
    }
}

impl Eq for IndexSet {}

impl FromIterator<u32> for IndexSet {
    fn from_iter<I: IntoIterator<Item = u32>>(indexes: I) -> Self {
        let mut indexes = Vec::from_iter(indexes);
        indexes.sort_unstable();
        indexes.dedup();
        Self::from_ascending(indexes.into_iter().map(StepRange::single))
    }
}

impl FromStr for IndexSet {
    type Err = IndexesError;

    fn from_str(text: &str) -> Result<Self, IndexesError> {
        Self::parse(text)
    }
}

impl fmt::Display for IndexSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ranges.iter().try_for_each(|(before, range)| {
            write!(f, "{}{range}", if *before == 0 { "" } else { "," })
        })
    }
}

impl StepRange {
    fn single(index: u32) -> Self {
        StepRange { first: index, last: index, step: 1 }
    }

    fn parse(term: &str) -> Result<Self, IndexesError> {
        let term = term.trim();
        let parse_number = |text: &str| {
            if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
                return Err(IndexesError::Malformed(term.into()));
            }
            let number = text.parse::<u32>().ok().filter(|number| *number <= MAX_INDEX);
            number.ok_or_else(|| IndexesError::TooLarge(text.into()))
        };
        let Some((first, rest)) = term.split_once('-') else {
            return parse_number(term).map(Self::single);
        };
        let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
        let first = parse_number(first)?;
        let last = parse_number(last)?;
        let step = parse_number(step)?;
        if last < first {
            return Err(IndexesError::Backwards { first, last });
        }
        if step == 0 {
            return Err(IndexesError::ZeroStep(term.into()));
        }
        Ok(StepRange { first, last: last - (last - first) % step, step })
    }

    fn len(self) -> u32 {
        (self.last - self.first) / self.step + 1
    }

    fn iter(self) -> impl Iterator<Item = u32> {
        (self.first..=self.last).step_by(self.step as usize)
    }
}

impl fmt::Display for StepRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StepRange { first, last, step } = *self;
        match (self.len(), step) {
            (1, _) => write!(f, "{first}"),
            (2, _) => write!(f, "{first},{last}"),
            (_, 1) => write!(f, "{first}-{last}"),
            (3, _) => write!(f, "{first},{},{last}", first + step),
            _ => write!(f, "{first}-{last}:{step}"),
        }
    }
}
