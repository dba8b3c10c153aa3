//! The one version of its image that a Job made from options runs (docs/guide/images.md).

use std::fmt;

use serde::{Deserialize, Serialize};

/// An [`ImagePin`] on a Job and its Pods, as `REFERENCE=EXACT`.
pub const IMAGE_ANNOTATION: &str = "piecework.dev/image";
/// The subresource of a Pod to which its node posts a [`PinProposal`]. Discovery does not list it.
pub const SUBRESOURCE: &str = "imagepin";
/// The longest image reference.
const MAX_REFERENCE_BYTES: usize = 512;

/// Replaces an image name with one version of the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImagePin<'a> {
    /// The image as a container names it. The pin has no effect once that is edited.
    pub reference: &'a str,
    /// `REPOSITORY@DIGEST`, or an image ID.
    pub exact: &'a str,
}

impl<'a> ImagePin<'a> {
    /// Returns the version to which an annotation pins `reference`. It always has a digest, so it
    /// cannot name the host image, which admission restricts.
    pub fn find(annotation: Option<&'a str>, reference: &str) -> Option<&'a str> {
        let exact = annotation?.strip_prefix(reference)?.strip_prefix('=')?;
        let has_digest = exact.contains('@') || exact.starts_with("sha256:");
        (has_digest && exact.len() <= MAX_REFERENCE_BYTES).then_some(exact)
    }
}

impl fmt::Display for ImagePin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.reference, self.exact)
    }
}

/// Asks for the pin of a Pod's Job, and sets it if there is none. The response has the same form.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PinProposal {
    /// See [`ImagePin::reference`].
    pub reference: String,
    /// The version that the node has, if any. In the response, the one that it must run.
    pub exact: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_only_the_named_image_and_only_to_a_digest() {
        let pin = ImagePin { reference: "sim:10", exact: "sim@sha256:0" }.to_string();
        assert_eq!(ImagePin::find(Some(&pin), "sim:10"), Some("sim@sha256:0"));
        assert_eq!(ImagePin::find(Some(&pin), "sim:1"), None);
        assert_eq!(ImagePin::find(Some("sim=piecework.dev/host"), "sim"), None);
    }
}
