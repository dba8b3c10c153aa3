//! Every decoder of foreign input as a function of bytes, with valid inputs to start from (development only).
//!
//! In: any bytes. Out: nothing; a broken promise is a panic that names it. Never: a verdict about valid input, which the crates' own tests
//! give.
//!
//! The promises are the same everywhere: no panic, no memory beyond a multiple of the input ([`campaign::allowed_bytes`]), no 5xx, and what
//! was decoded once decodes to itself again. Three drivers use them: this crate's tests (a second for each target), `cargo xtask fuzz` (for
//! as long as one likes), and the programs in `fuzz/` for `cargo fuzz`, which are guided by coverage.

pub mod campaign;
pub mod corpus;
pub mod memory;
pub mod mutation;
mod objects;
mod parsers;
mod patches;
#[cfg(feature = "server")]
mod requests;

/// One decoder.
#[derive(Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    /// Decodes, and panics where a promise is broken.
    pub run: fn(&[u8]),
    /// Inputs that mutation starts from.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Pieces that mean something to this decoder.
    pub words: &'static [&'static str],
    /// Whether an input may ask for copies of parts of an object.
    pub copies: bool,
}

/// Pieces of JSON that parsers stumble over.
const JSON_WORDS: &[&str] = &[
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

/// All decoders.
#[cfg_attr(not(feature = "server"), allow(unused_mut))]
pub fn targets() -> Vec<Target> {
    let mut targets = vec![
        Target { name: "json", run: objects::json, seeds: objects::json_seeds, words: JSON_WORDS, copies: false },
        Target {
            name: "protobuf",
            run: objects::protobuf,
            seeds: objects::protobuf_seeds,
            words: &["k8s\0", "\n\u{7f}", "\u{1}", "\u{12}\u{0}", "\u{8}\u{1}"],
            copies: false,
        },
        Target { name: "json-patch", run: patches::json, seeds: patches::json_seeds, words: patches::JSON_PATCH_WORDS, copies: true },
        Target { name: "merge-patch", run: patches::merge, seeds: patches::merge_seeds, words: JSON_WORDS, copies: false },
        Target {
            name: "strategic-merge-patch",
            run: patches::strategic,
            seeds: patches::strategic_seeds,
            words: patches::STRATEGIC_WORDS,
            copies: false,
        },
        Target { name: "apply", run: patches::apply, seeds: patches::apply_seeds, words: JSON_WORDS, copies: false },
        Target {
            name: "field-paths",
            run: patches::field_paths,
            seeds: patches::field_path_seeds,
            words: patches::FIELD_PATH_WORDS,
            copies: false,
        },
        Target {
            name: "selectors",
            run: parsers::selectors,
            seeds: parsers::selector_seeds,
            words: parsers::SELECTOR_WORDS,
            copies: false,
        },
        Target { name: "cron", run: parsers::cron, seeds: parsers::cron_seeds, words: parsers::CRON_WORDS, copies: false },
        Target {
            name: "quantities",
            run: parsers::quantities,
            seeds: parsers::quantity_seeds,
            words: parsers::QUANTITY_WORDS,
            copies: false,
        },
    ];
    #[cfg(feature = "server")]
    targets.extend([
        Target { name: "yaml", run: objects::yaml, seeds: objects::yaml_seeds, words: objects::YAML_WORDS, copies: false },
        Target { name: "images", run: parsers::images, seeds: parsers::image_seeds, words: parsers::IMAGE_WORDS, copies: false },
        Target { name: "requests", run: requests::run, seeds: requests::seeds, words: JSON_WORDS, copies: true },
    ]);
    targets
}

/// The decoder of that name.
pub fn target(name: &str) -> Option<Target> {
    targets().into_iter().find(|target| target.name == name)
}

/// What the programs in `fuzz/` do before they search: lay out the corpus and the dictionary below that directory.
///
/// # Panics
/// When these cannot be written, or there is no such target.
pub fn prepare(name: &str, directory: &str) {
    let target = target(name).expect("a target of that name");
    corpus::write(&target, directory.as_ref()).expect("a directory that can be written");
}

/// The entry of the programs in `fuzz/`.
///
/// # Panics
/// When a promise is broken, or there is no such target.
pub fn run(name: &str, input: &[u8]) {
    let target = target(name).expect("a target of that name");
    (target.run)(input);
}
