//! Fuzzes the journal of a batch. The checks are in `testing/fuzzing`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    init: piecework_fuzzing::prepare("journal", env!("CARGO_MANIFEST_DIR")),
    |bytes: &[u8]| piecework_fuzzing::run("journal", bytes)
);
