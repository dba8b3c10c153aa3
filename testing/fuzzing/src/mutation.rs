//! Generates fuzz inputs by deterministically mutating valid ones.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::FuzzTarget;

/// The maximum input size: large enough to expose quadratic behaviour, small enough for thousands
/// of inputs per second.
pub const MAX_INPUT_BYTES: usize = 64 * 1024;
/// The maximum number of mutations applied to one seed input.
pub const MAX_MUTATIONS: usize = 8;

/// Generates inputs for one target.
pub struct Mutator {
    target: FuzzTarget,
    seeds: Vec<Vec<u8>>,
}

impl Mutator {
    /// Creates a mutator over the target's seed inputs.
    pub fn new(target: FuzzTarget) -> Self {
        Mutator { target, seeds: (target.seeds)() }
    }

    /// Returns the input for the random seed `number`.
    pub fn generate_input(&self, number: u64) -> Vec<u8> {
        let mut random = StdRng::seed_from_u64(number);
        let mut bytes = self.seeds[random.random_range(0..self.seeds.len())].clone();
        for _ in 0..random.random_range(0..=MAX_MUTATIONS) {
            mutate(&mut bytes, &self.target, &self.seeds, &mut random);
            bytes.truncate(MAX_INPUT_BYTES);
        }
        bytes
    }
}

/// Picks a random range of `bytes`. It is empty only if `bytes` is.
fn pick_range(bytes: &[u8], random: &mut StdRng) -> std::ops::Range<usize> {
    if bytes.is_empty() {
        return 0..0;
    }
    let start = random.random_range(0..bytes.len());
    let max_length =
        (bytes.len() - start).min(if random.random_bool(0.8) { 32 } else { usize::MAX });
    start..start + random.random_range(1..=max_length)
}

fn mutate(bytes: &mut Vec<u8>, target: &FuzzTarget, seeds: &[Vec<u8>], random: &mut StdRng) {
    let position = random.random_range(0..=bytes.len());
    match random.random_range(0..9) {
        0 => {
            if let Some(byte) = bytes.get_mut(position) {
                *byte ^= 1 << random.random_range(0..8);
            }
        }
        1 => {
            if let Some(byte) = bytes.get_mut(position) {
                *byte = random.random();
            }
        }
        2 => {
            bytes.drain(pick_range(bytes, random));
        }
        3 => {
            let piece = bytes[pick_range(bytes, random)].to_vec();
            bytes.splice(position..position, piece);
        }
        4 => {
            let token = target.tokens[random.random_range(0..target.tokens.len())];
            bytes.splice(position..position, token.bytes());
        }
        // Repeat a fragment to produce deep nesting or long lists.
        5 => {
            let piece = if random.random_bool(0.5) {
                target.tokens[random.random_range(0..target.tokens.len())].as_bytes().to_vec()
            } else {
                bytes[pick_range(bytes, random)].to_vec()
            };
            let max_repeats = MAX_INPUT_BYTES / piece.len().max(1);
            let max_repeats =
                if random.random_bool(0.7) { max_repeats.min(200) } else { max_repeats };
            let times = random.random_range(0..=max_repeats);
            bytes.splice(position..position, piece.repeat(times));
        }
        6 => {
            let other = &seeds[random.random_range(0..seeds.len())];
            let piece = other[pick_range(other, random)].to_vec();
            let replaced = pick_range(bytes, random);
            bytes.splice(replaced, piece);
        }
        7 => {
            let extreme = [0, 1, 0x7f, 0x80, 0xff][random.random_range(0..5)];
            let end = (position + random.random_range(1..=10)).min(bytes.len());
            bytes[position..end].fill(extreme);
        }
        _ => bytes.truncate(position),
    }
}
