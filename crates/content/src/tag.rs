//! Names for roots.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Digest;

/// A name in a namespace that keeps a root alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    /// Up to 512 printable ASCII characters, such as an image reference.
    pub name: String,
    /// What the name refers to.
    pub root: Digest,
    /// When the tag was last set.
    pub created: Timestamp,
}
