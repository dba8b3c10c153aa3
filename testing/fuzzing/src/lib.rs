//! Fuzz targets and seed inputs for every decoder of untrusted input (development only).
//!
//! All targets check the same invariants: no panic, memory bounded by a multiple of the input size
//! ([`campaign::allowed_bytes`]), no 5xx response, and decoded values round-trip. A violation
//! panics. Rejecting an input is always acceptable.
//!
//! This crate's tests run each target briefly, and the `cargo fuzz` binaries in `fuzz/` run them
//! with coverage guidance.

pub mod campaign;
pub mod corpus;
mod expressions;
#[cfg(feature = "server")]
mod journal;
mod memory;
#[cfg(test)]
mod mutation;
mod objects;
mod parsers;
mod patches;
#[cfg(feature = "server")]
mod requests;
mod schemas;
mod webhooks;

/// A fuzz target for one decoder.
#[derive(Clone, Copy)]
pub struct FuzzTarget {
    /// The name of the binary in `fuzz/` and of its corpus directory.
    pub name: &'static str,
    /// Decodes an input, and panics if an invariant is violated.
    pub run: fn(&[u8]),
    /// Inputs that mutation starts from.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Dictionary of tokens that are meaningful to the decoder.
    pub tokens: &'static [&'static str],
    /// Whether an input can copy parts of an object, which raises the memory limit.
    pub allows_copies: bool,
}

/// JSON tokens that tend to expose parser bugs.
const JSON_TOKENS: &[&str] = &[
    "{",
    "}",
    "[",
    "]",
    ":",
    ",",
    "\"",
    "null",
    "true",
    "-0",
    "1e999",
    "9223372036854775808",
    "\"\\ud800\"",
    "[[[[[[[[",
    "{\"a\":",
    "\"metadata\":",
    "\"spec\":",
    "\"managedFields\":",
    "\"name\":\"a\"",
    "{\"name\":\"a\"},",
    "\"2026-01-01T00:00:00Z\"",
    "\"1Gi\"",
];

/// Returns all targets.
#[cfg_attr(not(feature = "server"), allow(unused_mut))]
pub fn targets() -> Vec<FuzzTarget> {
    let mut targets = vec![
        FuzzTarget {
            name: "json",
            run: objects::fuzz_json,
            seeds: objects::json_seeds,
            tokens: JSON_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "protobuf",
            run: objects::fuzz_protobuf,
            seeds: objects::protobuf_seeds,
            tokens: &["k8s\0", "\n\u{7f}", "\u{1}", "\u{12}\u{0}", "\u{8}\u{1}"],
            allows_copies: false,
        },
        FuzzTarget {
            name: "json-patch",
            run: patches::fuzz_json_patch,
            seeds: patches::json_seeds,
            tokens: patches::JSON_PATCH_TOKENS,
            allows_copies: true,
        },
        FuzzTarget {
            name: "webhook-response",
            run: webhooks::fuzz_response,
            seeds: webhooks::seeds,
            tokens: JSON_TOKENS,
            allows_copies: true,
        },
        FuzzTarget {
            name: "merge-patch",
            run: patches::fuzz_merge_patch,
            seeds: patches::merge_seeds,
            tokens: JSON_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "strategic-merge-patch",
            run: patches::fuzz_strategic_merge_patch,
            seeds: patches::strategic_seeds,
            tokens: patches::STRATEGIC_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "apply",
            run: patches::fuzz_apply,
            seeds: patches::apply_seeds,
            tokens: JSON_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "field-paths",
            run: patches::fuzz_field_paths,
            seeds: patches::field_path_seeds,
            tokens: patches::FIELD_PATH_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "schemas",
            run: schemas::fuzz_schemas,
            seeds: schemas::seeds,
            tokens: schemas::TOKENS,
            allows_copies: true,
        },
        FuzzTarget {
            name: "selectors",
            run: parsers::fuzz_selectors,
            seeds: parsers::selector_seeds,
            tokens: parsers::SELECTOR_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "cel",
            run: expressions::fuzz_expressions,
            seeds: expressions::seeds,
            tokens: expressions::TOKENS,
            allows_copies: true,
        },
        FuzzTarget {
            name: "cron",
            run: parsers::fuzz_cron,
            seeds: parsers::cron_seeds,
            tokens: parsers::CRON_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "quantities",
            run: parsers::fuzz_quantities,
            seeds: parsers::quantity_seeds,
            tokens: parsers::QUANTITY_TOKENS,
            allows_copies: false,
        },
    ];
    #[cfg(feature = "server")]
    targets.extend([
        FuzzTarget {
            name: "yaml",
            run: objects::fuzz_yaml,
            seeds: objects::yaml_seeds,
            tokens: objects::YAML_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "images",
            run: parsers::fuzz_image_references,
            seeds: parsers::image_seeds,
            tokens: parsers::IMAGE_TOKENS,
            allows_copies: false,
        },
        FuzzTarget {
            name: "requests",
            run: requests::fuzz_requests,
            seeds: requests::seeds,
            tokens: JSON_TOKENS,
            allows_copies: true,
        },
        FuzzTarget {
            name: "journal",
            run: journal::fuzz_journal,
            seeds: journal::seeds,
            tokens: journal::TOKENS,
            allows_copies: false,
        },
    ]);
    targets
}

/// Looks up a target by name.
fn find_target(name: &str) -> Option<FuzzTarget> {
    targets().into_iter().find(|target| target.name == name)
}

/// Writes a target's corpus and dictionary under `directory`. The binaries in `fuzz/` call this at
/// startup.
///
/// # Panics
///
/// Panics if the target is unknown or the files cannot be written.
pub fn prepare(name: &str, directory: &str) {
    let target = find_target(name).expect("unknown fuzz target");
    corpus::write(&target, directory.as_ref()).expect("failed to write the corpus");
}

/// Runs one input. This is the entry point of the binaries in `fuzz/`.
///
/// # Panics
///
/// Panics if the target is unknown or an invariant is violated.
pub fn run(name: &str, input: &[u8]) {
    let target = find_target(name).expect("unknown fuzz target");
    campaign::check(&target, input).expect("an invariant is violated");
}
