//! The annotations that give each item a working directory and collect files from it (ADR 0061).

use piecework_api::InvalidValue;

/// The digest of the snapshot that each item's working directory starts with.
pub const UPLOAD_ANNOTATION: &str = "piecework.dev/upload";
/// The absolute path of the uploaded directory on the client.
pub const UPLOAD_DIRECTORY_ANNOTATION: &str = "piecework.dev/upload-directory";
/// A JSON array of patterns. The matching files that an item creates or changes are stored. Without
/// it, all such files in an upload are.
pub const COLLECT_ANNOTATION: &str = "piecework.dev/collect";
/// The working directory of an item in an image, if its Job has either annotation.
pub const WORK_DIRECTORY: &str = "/piecework-item/work";
/// The variable that names a directory which later items may find as this one leaves it.
pub const CACHE_VARIABLE: &str = "PIECEWORK_CACHE";
/// Where that directory is in an image.
pub const CACHE_DIRECTORY: &str = "/piecework-cache";
/// An item's time for copying and storing its files, beyond its timeout and grace period.
pub const TRANSFER_ALLOWANCE_SECONDS: i64 = 600;
/// The maximum length of [`COLLECT_ANNOTATION`].
pub const MAX_PATTERNS_BYTES: usize = 4096;

/// Returns whether the items store files, given a lookup of their Job's or Pod's annotations.
pub fn stores_files<'a>(find_annotation: impl Fn(&str) -> Option<&'a str>) -> bool {
    match find_annotation(COLLECT_ANNOTATION) {
        Some(text) => parse_patterns(text).is_ok_and(|patterns| !patterns.is_empty()),
        None => find_annotation(UPLOAD_ANNOTATION).is_some(),
    }
}

/// Checks the value of [`UPLOAD_ANNOTATION`].
pub(crate) fn check_digest(text: &str) -> Result<(), &'static str> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    match text.strip_prefix("sha256:") {
        Some(hex) if hex.len() == 64 && hex.bytes().all(is_digit) => Ok(()),
        _ => Err("must be sha256: followed by 64 hexadecimal digits"),
    }
}

/// Parses the value of [`COLLECT_ANNOTATION`].
///
/// # Errors
///
/// Fails if it is too long or not an array of strings.
pub fn parse_patterns(text: &str) -> Result<Vec<String>, InvalidValue> {
    if text.len() > MAX_PATTERNS_BYTES {
        return Err(InvalidValue::new(format!("must have at most {MAX_PATTERNS_BYTES} bytes")));
    }
    serde_json::from_str(text)
        .map_err(|_| InvalidValue::new(r#"must be a JSON array, such as ["out/*"]"#))
}
