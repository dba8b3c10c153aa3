//! Fuzzes the responses of admission webhooks. The checks are in `testing/fuzzing`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    init: piecework_fuzzing::prepare("webhook-response", env!("CARGO_MANIFEST_DIR")),
    |bytes: &[u8]| piecework_fuzzing::run("webhook-response", bytes)
);
