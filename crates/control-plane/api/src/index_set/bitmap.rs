//! Writes a scattered set with one bit for each index, so that it fits into an annotation.
//!
//! The term `FIRST:STEP=BITS` stands for `FIRST`, and for `FIRST + n * STEP` if the `n`th bit is
//! set. The bits are in unpadded base64, the lowest of each byte first.

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};

use super::{IndexSet, MAX_INDEX, StepRange};

/// A list up to this size stays readable. No argument of a command is longer.
const MAX_PLAIN_BYTES: usize = 128 << 10;
/// Each group of this many ranges takes its shorter form.
const GROUP_RANGES: usize = 512;

impl IndexSet {
    /// Formats the set for [`Self::parse`], with bitmaps if it is long. Any subset of a million
    /// evenly spaced indexes takes less than 180 KiB.
    pub fn to_compact_string(&self) -> String {
        let plain = self.to_string();
        if plain.len() <= MAX_PLAIN_BYTES {
            return plain;
        }
        let groups = self.ranges.chunks(GROUP_RANGES).map(|ranges| {
            let group = Self::from_ascending(ranges.iter().map(|(_, range)| *range));
            let plain = group.to_string();
            format_bitmap(&group, plain.len()).unwrap_or(plain)
        });
        Vec::from_iter(groups).join(",")
    }
}

/// Returns `None` unless the term is shorter than `limit`.
fn format_bitmap(set: &IndexSet, limit: usize) -> Option<String> {
    let first = set.iter().next()?;
    let step = set.iter().fold(0, |step, index| find_common_divisor(index - first, step));
    let bytes = (set.last()? - first).checked_div(step)?.div_ceil(8) as usize;
    let mut bits = (bytes < limit).then(|| vec![0u8; bytes])?;
    for index in set.iter().skip(1) {
        let bit = (index - first) / step - 1;
        bits[bit as usize / 8] |= 1 << (bit % 8);
    }
    Some(format!("{first}:{step}={}", STANDARD_NO_PAD.encode(bits))).filter(|it| it.len() < limit)
}

/// Returns the indexes of a term, or `None` if it is not a valid bitmap.
pub(super) fn parse(term: &str) -> Option<Vec<StepRange>> {
    let (start, bits) = term.split_once('=')?;
    let (first, step) = start.split_once(':')?;
    let first: u32 = first.parse().ok()?;
    let step: u32 = step.parse().ok().filter(|step| *step > 0)?;
    let bytes = STANDARD_NO_PAD.decode(bits).ok()?;
    let bits = bytes.iter().flat_map(|byte| (0..8).map(move |bit| byte & (1 << bit) != 0));
    let numbers = (1..).zip(bits).filter_map(|(number, is_set)| is_set.then_some(number));
    let indexes = [0].into_iter().chain(numbers).map(|number| {
        step.checked_mul(number)?.checked_add(first).filter(|index| *index <= MAX_INDEX)
    });
    indexes.map(|index| index.map(StepRange::single)).collect()
}

fn find_common_divisor(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { find_common_divisor(b, a % b) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Returns a number from 0 to 99 that looks random.
    fn scramble(number: u32) -> u64 {
        let mixed = u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) % 100
    }

    #[test]
    fn any_subset_of_a_million_indexes_is_short_and_is_read_back() {
        for (all, percent) in [
            ("0-999999", 3),
            ("0-999999", 30),
            ("0-999999", 50),
            ("0-999999", 90),
            ("7-1000000000:1000", 50),
            ("1-500000,2146983648-2147483646", 50),
        ] {
            let all = IndexSet::parse(all).unwrap();
            let subset: IndexSet = all.iter().filter(|index| scramble(*index) < percent).collect();
            let text = subset.to_compact_string();
            assert!(text.len() < 180 << 10, "{percent}% of {all}: {}", text.len());
            assert!(IndexSet::parse(&text).unwrap() == subset, "{percent}% of {all}");
        }
    }

    #[test]
    fn a_short_list_stays_readable() {
        let set: IndexSet = (0..1000).filter(|index| scramble(*index) < 50).collect();
        assert_eq!(set.to_compact_string(), set.to_string());
    }

    #[test]
    fn stored_bitmaps_keep_their_meaning() {
        assert_eq!(IndexSet::parse("1,10:2=BQE,40-49").unwrap().to_string(), "1,10,12,16,28,40-49");
    }

    #[test]
    fn invalid_bitmaps_are_refused() {
        for text in ["1=AQ", "1:0=AQ", "1:1=A", "2147483646:1=AQ", "1:4294967295=Ag"] {
            assert!(IndexSet::parse(text).is_err(), "{text}");
        }
    }
}
