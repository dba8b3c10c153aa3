//! The simulation's only source of randomness.
//!
//! Each stream is derived from the seed and a purpose string. The generator and hash are
//! implemented here, so that results are identical on every host and across dependency updates.

/// SplitMix64 (Steele, Lea, Flood 2014): small, fast, and good enough to choose faults with.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates an independent stream per purpose and number, so that adding a draw to one does not
    /// shift the others.
    pub fn new(seed: u64, purpose: &str, number: u64) -> Self {
        let mut state = hash_fnv1a(purpose.as_bytes()) ^ seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        state ^= number.wrapping_mul(0xd6e8_feb8_6659_fd93);
        let mut random = Random(state);
        random.next();
        random
    }

    /// Returns the next 64 random bits.
    #[allow(
        clippy::should_implement_trait,
        reason = "the stream is infinite, so an Option would only get in the way"
    )]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low + 1)
    }

    /// Returns `true` with probability `per_thousand / 1000`.
    pub fn chance(&mut self, per_thousand: u64) -> bool {
        self.next() % 1000 < per_thousand
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[(self.next() % choices.len() as u64) as usize].clone()
    }
}

/// Computes the 64-bit FNV-1a hash.
pub fn hash_fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_published_test_vectors() {
        // First outputs of SplitMix64 from state 1234567, as published with the algorithm.
        let mut random = Random(1_234_567);
        assert_eq!(
            [random.next(), random.next()],
            [6_457_827_717_110_365_317, 3_203_168_211_198_807_973]
        );
        assert_eq!(hash_fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn streams_differ_by_purpose_and_number() {
        let first = |purpose, number| Random::new(7, purpose, number).next();
        assert_eq!(first("a", 1), first("a", 1));
        assert_ne!(first("a", 1), first("a", 2));
        assert_ne!(first("a", 1), first("b", 1));
    }
}
