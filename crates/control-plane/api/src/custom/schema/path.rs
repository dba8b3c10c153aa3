//! Field paths that live on the stack and are only formatted for a message.

use std::fmt;

use crate::status::abbreviate;

/// A path such as `spec.ports[0].labels[app]`.
#[derive(Clone, Copy)]
pub(super) enum FieldPath<'a> {
    /// A prefix, which may be empty.
    Root(&'a str),
    Field(&'a FieldPath<'a>, &'a str),
    Key(&'a FieldPath<'a>, &'a str),
    Index(&'a FieldPath<'a>, usize),
}

/// The path of a whole object.
pub(super) const ROOT: FieldPath<'static> = FieldPath::Root("");

impl FieldPath<'_> {
    pub(super) fn field<'b>(&'b self, name: &'b str) -> FieldPath<'b> {
        FieldPath::Field(self, name)
    }

    pub(super) fn key<'b>(&'b self, name: &'b str) -> FieldPath<'b> {
        FieldPath::Key(self, name)
    }

    pub(super) fn item(&self, index: usize) -> FieldPath<'_> {
        FieldPath::Index(self, index)
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self, FieldPath::Root(""))
    }
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(prefix) => formatter.write_str(prefix),
            Self::Field(parent, name) if parent.is_empty() => {
                formatter.write_str(&abbreviate(name))
            }
            Self::Field(parent, name) => write!(formatter, "{parent}.{}", abbreviate(name)),
            Self::Key(parent, name) => write!(formatter, "{parent}[{}]", abbreviate(name)),
            Self::Index(parent, index) => write!(formatter, "{parent}[{index}]"),
        }
    }
}

impl From<FieldPath<'_>> for String {
    fn from(path: FieldPath<'_>) -> String {
        abbreviate(&path.to_string()).into_owned()
    }
}
