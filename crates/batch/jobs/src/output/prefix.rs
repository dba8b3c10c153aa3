//! The prefixes that name the source of each line of output.

use piecework_batch_api::{history::Attempt, items::Parameters};

/// What a prefix consists of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PrefixStyle {
    None,
    Item,
    Container,
}

impl PrefixStyle {
    /// `item` is the input line or else the index. Without it, the prefix names the container.
    pub fn format(self, attempt: &Attempt, item: Option<&str>) -> String {
        let Attempt { pod, container, .. } = attempt;
        match (self, item) {
            (Self::None, _) => String::new(),
            (Self::Item, Some(item)) => format!("[{item}] "),

            _ => format!("[{pod}/{container}] "),
        }
    }

    /// Like [`Self::format`], for the item of `attempt`.
    pub fn format_item(self, attempt: &Attempt, parameters: &Parameters) -> String {
        if self == Self::None {
            return String::new();
        }
        let input = attempt.input.as_deref().map(|input| parameters.describe(input));
        let item = input.or(attempt.index.map(|index| index.to_string()));
        self.format(attempt, item.as_deref())
    }
}
