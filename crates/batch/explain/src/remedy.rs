//! Command-line arguments that remove a blocker.

/// A way to remove a [`Blocker`](crate::Blocker).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remedy {
    /// One line of advice, which names the options.
    pub help: String,
    /// What to add to the command line. Empty if no argument helps.
    pub arguments: Vec<Argument>,
}

/// An argument of `piecework run`. Options include their dashes, and values are not quoted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Argument {
    /// An option without a value, such as `--adapt`.
    Flag(&'static str),
    /// An option with a known value, such as `--skip Ingress/web`.
    Value(&'static str, String),
    /// An option that the user has to complete, such as `--volume data=<DIR>`.
    Input {
        /// Such as `--volume`.
        option: &'static str,
        /// The text before `=`.
        name: String,
        /// Such as `DIR` or `VALUE`.
        placeholder: &'static str,
    },
    /// The path of another manifest.
    File(String),
}

impl Argument {
    /// `--adapt`.
    pub const ADAPT: Self = Self::Flag("--adapt");

    /// Creates `option name=<placeholder>`.
    pub fn input(option: &'static str, name: impl Into<String>, placeholder: &'static str) -> Self {
        Self::Input { option, name: name.into(), placeholder }
    }
}
