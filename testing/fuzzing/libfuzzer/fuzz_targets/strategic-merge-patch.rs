//! Fuzzes strategic merge patches. The checks are in `testing/fuzzing`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    init: piecework_fuzzing::prepare("strategic-merge-patch", env!("CARGO_MANIFEST_DIR")),
    |bytes: &[u8]| piecework_fuzzing::run("strategic-merge-patch", bytes)
);
