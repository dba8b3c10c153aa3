//! An object of a manifest.

use serde_json::Value;

use crate::{fields::get_name, origin::Origin};

/// An object and the place where it was written.
#[derive(Debug, Clone)]
pub struct Document {
    pub object: Value,
    pub origin: Origin,
}

impl From<Value> for Document {
    fn from(object: Value) -> Self {
        Self { object, origin: Origin::default() }
    }
}

impl Document {
    /// Returns the object's kind.
    pub fn kind(&self) -> &str {
        self.object["kind"].as_str().unwrap_or_default()
    }

    /// Returns the name, or else `generateName`.
    pub fn name(&self) -> &str {
        get_name(&self.object)
    }

    /// Returns the namespace, if the object specifies one.
    pub fn namespace(&self) -> Option<&str> {
        self.object["metadata"]["namespace"].as_str().filter(|namespace| !namespace.is_empty())
    }

    /// Returns the kind and name, such as `job/pi`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.kind().to_lowercase(), self.name())
    }

    /// Formats `message` as `FILE:LINE: KIND/NAME: message`, with the line of `field_path`.
    pub fn format_message(&self, field_path: &str, message: &str) -> String {
        self.origin.format_message(field_path, &format!("{}: {message}", self.title()))
    }
}
