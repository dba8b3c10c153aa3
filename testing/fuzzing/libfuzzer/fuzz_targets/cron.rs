//! Fuzzes cron schedules. The checks are in `testing/fuzzing`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    init: piecework_fuzzing::prepare("cron", env!("CARGO_MANIFEST_DIR")),
    |bytes: &[u8]| piecework_fuzzing::run("cron", bytes)
);
