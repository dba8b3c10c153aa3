//! The values that a command can take from its item, spelled as in GNU parallel.

use std::cell::LazyCell;

use super::{
    COMPLETION_INDEX_ANNOTATION, INDEX_ANNOTATION, INPUT_ANNOTATION, parameters::decode_row,
};

/// A part of a value that is a path. Examples are for `data/a.csv`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathPart {
    /// `{}`: `data/a.csv`.
    Whole,
    /// `{.}`: `data/a`.
    NoExtension,
    /// `{/}`: `a.csv`.
    Basename,
    /// `{//}`: `data`.
    Dirname,
    /// `{/.}`: `a`.
    Stem,
}

impl PathPart {
    /// Every part.
    pub const ALL: [Self; 5] =
        [Self::Whole, Self::NoExtension, Self::Basename, Self::Dirname, Self::Stem];

    /// Returns what precedes the closing brace on a command line.
    pub fn modifier(self) -> &'static str {
        self.names().0
    }

    fn annotation_suffix(self) -> &'static str {
        &self.names().1[INPUT_ANNOTATION.len()..]
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Whole => ("", INPUT_ANNOTATION),
            Self::NoExtension => (".", "piecework.dev/input-no-ext"),
            Self::Basename => ("/", "piecework.dev/input-basename"),
            Self::Dirname => ("//", "piecework.dev/input-dirname"),
            Self::Stem => ("/.", "piecework.dev/input-stem"),
        }
    }

    fn extract(self, path: &str) -> &str {
        match self {
            Self::Whole => path,
            Self::NoExtension => strip_extension(path),
            Self::Basename => strip_directory(path),
            Self::Dirname => find_directory(path),
            Self::Stem => strip_extension(strip_directory(path)),
        }
    }
}

/// A value that the Job controller puts in a Pod annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Placeholder {
    /// A part of the input line.
    Line(PathPart),
    /// A part of one of the line's [`super::Parameters`], counted from 0.
    Column(usize, PathPart),
    /// `{#}`: the item index. The only placeholder that an Indexed Job without inputs has.
    Index,
}

impl Placeholder {
    /// The whole input line.
    pub const INPUT: Self = Self::Line(PathPart::Whole);

    /// Returns the spelling on a command line.
    pub fn token(self) -> String {
        match self {
            Self::Line(part) => format!("{{{}}}", part.modifier()),
            Self::Column(column, part) => format!("{{{}{}}}", column + 1, part.modifier()),
            Self::Index => "{#}".into(),
        }
    }

    /// Returns the name of the environment variable, such as `PIECEWORK_INPUT_2_STEM`.
    pub fn variable(self) -> String {
        self.annotation().replace(".dev/", "_").replace('-', "_").to_uppercase()
    }

    /// Returns the name of the Pod annotation, such as `piecework.dev/input-2-stem`.
    pub fn annotation(self) -> String {
        match self {
            Self::Line(part) => format!("{INPUT_ANNOTATION}{}", part.annotation_suffix()),
            Self::Column(column, part) => {
                format!("{INPUT_ANNOTATION}-{}{}", column + 1, part.annotation_suffix())
            }
            Self::Index => INDEX_ANNOTATION.into(),
        }
    }

    /// Reverses [`Self::annotation`].
    pub fn from_annotation(key: &str) -> Option<Self> {
        if key == INDEX_ANNOTATION {
            return Some(Self::Index);
        }
        let suffix = key.strip_prefix(INPUT_ANNOTATION)?;
        PathPart::ALL.into_iter().find_map(|part| {
            match suffix.strip_suffix(part.annotation_suffix())? {
                "" => Some(Self::Line(part)),
                number => {
                    let number: usize = number.strip_prefix('-')?.parse().ok()?;
                    Some(Self::Column(number.checked_sub(1)?, part))
                }
            }
        })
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
            ("metadata.annotations", key) => Self::from_annotation(key),
            _ => None,
        }
    }

    /// Returns the value for an item, or `None` if it needs an input line and there is none.
    /// A column that the line lacks is empty.
    pub fn evaluate(self, index: u32, input: Option<&str>) -> Option<String> {
        Self::bind(index, input)(self)
    }

    /// Returns [`Self::evaluate`] for one item. Its line is decoded once for all columns.
    pub fn bind(index: u32, input: Option<&str>) -> impl Fn(Self) -> Option<String> {
        let row = LazyCell::new(move || input.map(|line| decode_row(line).unwrap_or_default()));
        move |placeholder| {
            Some(match placeholder {
                Self::Index => index.to_string(),
                Self::Line(part) => part.extract(input?).to_owned(),
                Self::Column(column, part) => {
                    row.as_ref()?.get(column).map_or("", |value| part.extract(value)).to_owned()
                }
            })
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
