//! Fuzzes server-side apply. The checks are in `testing/fuzzing`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    init: piecework_fuzzing::prepare("apply", env!("CARGO_MANIFEST_DIR")),
    |bytes: &[u8]| piecework_fuzzing::run("apply", bytes)
);
