//! Fuzz targets for selectors, cron schedules, quantities and image references.
//!
//! In addition to the common invariants, a parsed value must round-trip through its printed form.

use piecework_api::{
    cron,
    kinds::kinds,
    quantity::{self, Quantity},
    selector::{FieldSelector, LabelSelector},
};
use piecework_json::json;

pub(crate) const SELECTOR_TOKENS: &[&str] = &[
    " in (",
    " notin (",
    ")",
    ",",
    "=",
    "==",
    "!=",
    "!",
    ">",
    "<",
    "(",
    "\\",
    "\\,",
    "a=b,",
    "metadata.name=",
    "é",
];
pub(crate) const CRON_TOKENS: &[&str] = &[
    "*",
    "*/",
    "-",
    ",",
    "/0",
    "L",
    "W",
    "#",
    "?",
    "@every ",
    "@daily",
    "TZ=UTC ",
    "CRON_TZ=",
    "99999999999999999999",
    "MON",
    "h",
    "s",
    "µs",
    " ",
];
pub(crate) const QUANTITY_TOKENS: &[&str] = &[
    "e",
    "E",
    "Ki",
    "m",
    "n",
    "u",
    "k",
    ".",
    "-",
    "+",
    "0",
    "9",
    "e999999999999",
    "e-99999",
    "Ei",
    "_",
];
#[cfg(feature = "server")]
pub(crate) const IMAGE_TOKENS: &[&str] = &[
    "/",
    ":",
    "@",
    "sha256:",
    "localhost:5000/",
    "[::1]:5000/",
    "..",
    "__",
    "-",
    "_",
    "A",
    "docker.io/",
    "é",
    "%2f",
];

pub(crate) fn fuzz_selectors(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let labels = json!({"a": "b", "app": "", "n": "5"});
    if let Ok(selector) = LabelSelector::parse(&text) {
        let _ = selector.matches(labels.as_object());
        let printed = selector.to_string();
        assert_eq!(
            LabelSelector::parse(&printed).ok().as_ref(),
            Some(&selector),
            "{text:?} is printed as {printed:?}"
        );
    }
    let object = json!({
        "metadata": {"name": "x", "namespace": "default"},
        "status": {"phase": "Running"},
        "spec": {"nodeName": "n"},
    });
    for kind in kinds() {
        if let Ok(selector) = FieldSelector::parse(kind, &text) {
            let _ = selector.matches(kind, &object);
        }
    }
}

pub(crate) fn fuzz_cron(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let first = cron::parse(&text);
    if let Ok(schedule) = &first {
        assert_eq!(
            cron::parse(&text).ok().map(|reparsed| format!("{reparsed:?}")),
            Some(format!("{schedule:?}"))
        );
    }
    let _ = cron::find_zone(&text);
}

pub(crate) fn fuzz_quantities(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let canonical = quantity::canonicalize(&text);
    let parsed = Quantity::parse(&text);
    if let Ok(canonical) = canonical {
        assert_eq!(
            quantity::canonicalize(&canonical).as_deref(),
            Ok(canonical.as_str()),
            "the canonical form of {text:?} is not stable"
        );
        if let (Ok(original), Ok(reparsed)) = (parsed, Quantity::parse(&canonical)) {
            assert_eq!(
                (original.milli(), original.value()),
                (reparsed.milli(), reparsed.value()),
                "{text:?} and {canonical:?} differ"
            );
        }
    }
}

#[cfg(feature = "server")]
pub(crate) fn fuzz_image_references(bytes: &[u8]) {
    use piecework_images::reference::Reference;
    let text = String::from_utf8_lossy(bytes);
    if let Ok(reference) = Reference::parse(&text) {
        let printed = reference.to_string();
        // Normalization can push a reference over the parser's length limit.
        if printed.len() <= 512 {
            assert_eq!(
                Reference::parse(&printed).ok().map(|reparsed| reparsed.to_string()),
                Some(printed.clone()),
                "{text:?} is printed as {printed:?}"
            );
        }
        let name = reference.name();
        assert!(
            !name.contains("..") && !name.contains("//"),
            "{text:?} allows path traversal: {name:?}"
        );
        let _ = reference.is_loopback();
    }
}

fn to_seeds(inputs: &[&str]) -> Vec<Vec<u8>> {
    inputs.iter().map(|text| text.as_bytes().to_vec()).collect()
}

pub(crate) fn selector_seeds() -> Vec<Vec<u8>> {
    to_seeds(&[
        "a=b",
        "a==b,c!=d",
        "a in (b,c),!d",
        "x notin (y, z)",
        "n>4,m<5",
        "app",
        "a=",
        "job-name in (pi)",
        "metadata.name=x,metadata.namespace!=y",
        "status.phase=Running",
        "spec.nodeName=a\\,b\\=c",
        "involvedObject.uid=u,reason=r",
        "example.com/a-b_c.d=v",
    ])
}

pub(crate) fn cron_seeds() -> Vec<Vec<u8>> {
    to_seeds(&[
        "* * * * *",
        "*/5 0-6,12 1,15 JAN-DEC MON-FRI",
        "0 0 29 2 *",
        "@hourly",
        "@every 1h30m",
        "TZ=Europe/Berlin 5 4 * * 7",
        "CRON_TZ=UTC 0 0 1 1 ?",
        "59/2 23 31 12 6",
        "@every 1.5ms",
    ])
}

pub(crate) fn quantity_seeds() -> Vec<Vec<u8>> {
    to_seeds(&[
        "1",
        "0.5",
        "500m",
        "1Gi",
        "1e3",
        "-1.5E",
        "12345678901234567890",
        "100n",
        "1.123456789",
        "1Ki",
        "9223372036854775807",
        ".5",
        "5.",
        "1E6",
        "1e-3",
    ])
}

#[cfg(feature = "server")]
pub(crate) fn image_seeds() -> Vec<Vec<u8>> {
    to_seeds(&[
        "busybox",
        "docker.io/library/perl:5.34.0",
        "localhost:5000/a/b:c",
        "[::1]:5000/a",
        "registry.k8s.io/pause@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
        "a.b/c:d@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
        "a__b/c--d_e.f",
    ])
}
