//! The values that a command can take from its item, spelled as in GNU parallel.

use super::{COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION};

/// A value that the Job controller puts in a Pod annotation. Examples are for `data/a.csv`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placeholder {
    /// `{}`: `data/a.csv`.
    Input,
    /// `{.}`: `data/a`.
    NoExtension,
    /// `{/}`: `a.csv`.
    Basename,
    /// `{//}`: `data`.
    Dirname,
    /// `{/.}`: `a`.
    Stem,
    /// `{#}`: the item index. The only placeholder that an Indexed Job without inputs has.
    Index,
}

impl Placeholder {
    /// Every placeholder.
    pub const ALL: [Self; 6] =
        [Self::Input, Self::NoExtension, Self::Basename, Self::Dirname, Self::Stem, Self::Index];

    /// Returns the spelling on a command line.
    pub fn token(self) -> &'static str {
        self.names().0
    }

    /// Returns the name of the environment variable.
    pub fn variable(self) -> &'static str {
        self.names().1
    }

    /// Returns the name of the Pod annotation.
    pub fn annotation(self) -> &'static str {
        self.names().2
    }

    /// Returns the downward API path of the annotation.
    pub fn field_path(self) -> String {
        format!("metadata.annotations['{}']", self.annotation())
    }

    /// Returns the value that a downward API path selects. Containers see the item index in place
    /// of the completion index.
    pub fn from_field_path(path: &str) -> Option<Self> {
        match path.strip_suffix("']")?.split_once("['")? {
            (_, COMPLETION_INDEX_ANNOTATION) => Some(Self::Index),
            ("metadata.annotations", key) => {
                Self::ALL.into_iter().find(|placeholder| placeholder.annotation() == key)
            }
            _ => None,
        }
    }

    /// Returns the value for an item, or `None` if it needs an input line and there is none.
    pub fn evaluate(self, index: u32, input: Option<&str>) -> Option<String> {
        let part = match self {
            Self::Index => return Some(index.to_string()),
            Self::Input => input?,
            Self::NoExtension => strip_extension(input?),
            Self::Basename => strip_directory(input?),
            Self::Dirname => find_directory(input?),
            Self::Stem => strip_extension(strip_directory(input?)),
        };
        Some(part.into())
    }

    fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Input => ("{}", "PIECEWORK_INPUT", INPUT_ANNOTATION),
            Self::NoExtension => ("{.}", "PIECEWORK_INPUT_NO_EXT", "piecework.dev/input-no-ext"),
            Self::Basename => ("{/}", "PIECEWORK_INPUT_BASENAME", "piecework.dev/input-basename"),
            Self::Dirname => ("{//}", "PIECEWORK_INPUT_DIRNAME", "piecework.dev/input-dirname"),
            Self::Stem => ("{/.}", "PIECEWORK_INPUT_STEM", "piecework.dev/input-stem"),
            Self::Index => ("{#}", "PIECEWORK_INDEX", INDEX_ANNOTATION),
        }
    }
}

/// The leading dots of a name do not start an extension.
fn strip_extension(path: &str) -> &str {
    let name = strip_directory(path).trim_start_matches('.');
    let parts = path.rsplit_once('.').filter(|_| name.contains('.'));
    parts.map_or(path, |(rest, _)| rest)
}

/// Behaves like basename(1).
fn strip_directory(path: &str) -> &str {
    let root = if path.is_empty() { "" } else { "/" };
    path.rsplit('/').find(|name| !name.is_empty()).unwrap_or(root)
}

/// Behaves like dirname(1).
fn find_directory(path: &str) -> &str {
    let parent = path.trim_end_matches('/').rsplit_once('/').map_or("", |(parent, _)| parent);
    match parent.trim_end_matches('/') {
        "" if path.starts_with('/') => "/",
        "" => ".",
        directory => directory,
    }
}
