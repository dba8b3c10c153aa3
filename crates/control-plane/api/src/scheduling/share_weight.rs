//! A namespace's weight in fair-share scheduling (spec/scheduling.md).

use k8s_openapi::api::core::v1::Namespace;

/// The Namespace annotation that holds the weight.
pub const ANNOTATION: &str = "piecework.dev/share-weight";
/// The weight of a namespace without the annotation.
pub const DEFAULT: f64 = 1.0;
/// The lowest weight.
pub const MIN: f64 = 0.000_001;
/// The highest weight.
pub const MAX: f64 = 1_000_000.0;

/// Parses a weight. Returns `None` unless it is a number from [`MIN`] to [`MAX`].
pub fn parse(text: &str) -> Option<f64> {
    text.parse().ok().filter(|weight| (MIN..=MAX).contains(weight))
}

/// Returns the namespace's weight, or [`DEFAULT`] if it has no valid one.
pub fn from_namespace(namespace: &Namespace) -> f64 {
    let annotations = namespace.metadata.annotations.as_ref();
    annotations.and_then(|annotations| parse(annotations.get(ANNOTATION)?)).unwrap_or(DEFAULT)
}
