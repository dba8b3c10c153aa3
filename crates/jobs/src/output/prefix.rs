//! The prefixes that name the source of each line of output.

use piecework_api::history::Attempt;

use super::log_reader::LogSource;

/// What a prefix consists of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PrefixStyle {
    None,
    Item,
    Container,
    /// For a manifest whose Pods run batches.
    ItemAndContainer,
}

impl PrefixStyle {
    /// `item` is the input line or else the index. Without it, the prefix names the container.
    pub fn format(self, source: &LogSource, item: Option<&str>) -> String {
        let LogSource { pod, container, .. } = source;
        match (self, item) {
            (Self::None, _) => String::new(),
            (Self::Item, Some(item)) => format!("[{item}] "),
            (Self::ItemAndContainer, Some(item)) => format!("[{item} {pod}/{container}] "),
            _ => format!("[{pod}/{container}] "),
        }
    }

    /// Like [`Self::format`], for the item of `attempt`.
    pub fn format_archived(self, source: &LogSource, attempt: &Attempt) -> String {
        let item = attempt.input.clone().or(attempt.index.map(|index| index.to_string()));
        self.format(source, item.as_deref())
    }
}
