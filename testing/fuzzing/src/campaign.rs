//! Runs a fuzz target on one input, catching panics and enforcing a memory limit.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::{FuzzTarget, memory};

/// Memory allowed for any input, in bytes. Covers lazy initialization and fixed-size messages.
pub const FIXED_BYTES: usize = 8 << 20;
/// The fixed allowance for targets with copy operations (JSON patch). Copies are limited by their
/// serialized size, and parsed values are many times larger.
pub const FIXED_BYTES_WITH_COPIES: usize = 512 << 20;
/// Additional memory allowed per input byte. The worst legitimate case is a list of empty values:
/// two input bytes become a 72-byte value, held in several forms at once.
pub const BYTES_PER_BYTE: usize = 1500;

/// Returns the memory limit for decoding `length` bytes.
pub fn allowed_bytes(target: &FuzzTarget, length: usize) -> usize {
    let fixed = if target.allows_copies { FIXED_BYTES_WITH_COPIES } else { FIXED_BYTES };
    fixed + BYTES_PER_BYTE * length
}

/// Runs one input.
///
/// # Errors
///
/// Returns a description if the target panics or exceeds the memory limit.
pub fn check(target: &FuzzTarget, input: &[u8]) -> Result<(), String> {
    let (outcome, peak) =
        memory::measure_peak(|| catch_unwind(AssertUnwindSafe(|| (target.run)(input))));
    if let Err(payload) = outcome {
        return Err(format!("{}: {}", target.name, panic_message(payload.as_ref())));
    }
    if peak > allowed_bytes(target, input.len()) {
        return Err(format!(
            "{}: {} bytes of input took {peak} bytes of memory",
            target.name,
            input.len()
        ));
    }
    Ok(())
}

fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| payload.downcast_ref::<&str>().copied());
    text.unwrap_or("panic without a message").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{mutation, targets};

    // Inputs per target in a test run. `make fuzz` runs more.
    const INPUTS: u64 = 200;

    #[test]
    fn seeds_and_mutated_inputs_pass() {
        let mut failures = Vec::new();
        for target in targets() {
            let mutator = mutation::Mutator::new(target);
            let seeds = (target.seeds)()
                .into_iter()
                .map(|seed| (format!("seed {}", String::from_utf8_lossy(&seed)), seed));
            let mutated = (0..INPUTS)
                .map(|number| (format!("mutation {number}"), mutator.generate_input(number)));
            for (name, input) in seeds.chain(mutated) {
                if let Err(reason) = check(&target, &input) {
                    failures.push(format!("{}, {name}: {reason}", target.name));
                }
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }

    #[test]
    fn reports_panics_and_excess_memory() {
        fn greedy(input: &[u8]) {
            assert!(input != b"bad", "deliberate panic");
            std::hint::black_box(vec![0u8; input.len() * 10_000_000]);
        }
        let target = FuzzTarget {
            name: "greedy",
            run: greedy,
            seeds: Vec::new,
            tokens: &[],
            allows_copies: false,
        };
        assert!(check(&target, b"bad").unwrap_err().contains("deliberate panic"));
        assert!(check(&target, b"a").unwrap_err().contains("of memory"));
        assert!(check(&target, b"").is_ok());
    }
}
