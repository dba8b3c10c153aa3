//! The changes that make results stale, and what the user has decided about them.

use std::collections::{BTreeMap, BTreeSet};

use piecework_batch_api::items::ItemIndexes;
use piecework_content::Digest;
use piecework_explain::text::{count, neutralize};

/// The most digests that a Job keeps of accepted changes. More changes part digests.
const ACCEPTANCE_GROUPS: u32 = 1024;
const MAX_LISTED_CHANGES: usize = 8;

/// Returns 32 bits that stand for `text`.
pub(crate) fn compute_digest(text: &str) -> u32 {
    u32::from_str_radix(&Digest::of(text.as_bytes()).hex()[..8], 16).unwrap_or_default()
}

/// How many results the user has kept, by the digest of their changes.
pub(crate) type Acceptance = BTreeMap<u32, usize>;

/// The items that each change affects, by its description and its evidence.
#[derive(Clone, Default)]
pub(crate) struct Changes(BTreeMap<(String, String), Vec<u32>>);

impl Changes {
    /// Adds a change. `evidence` must differ after any further change of the same thing.
    pub fn add(
        &mut self,
        description: String,
        evidence: String,
        items: impl IntoIterator<Item = u32>,
    ) {
        let items = Vec::from_iter(items);
        if !items.is_empty() {
            self.0.entry((description, evidence)).or_default().extend(items);
        }
    }

    pub fn contains(&self, description: &str) -> bool {
        self.0.keys().any(|(other, _)| other == description)
    }

    /// Adds all changes of `other`.
    pub fn merge(&mut self, other: Self) {
        for ((description, evidence), items) in other.0 {
            self.add(description, evidence, items);
        }
    }

    /// Forgets what affects other items than `kept`.
    pub fn retain(&mut self, kept: &ItemIndexes) {
        self.0.retain(|_, items| {
            items.retain(|index| kept.contains(*index));
            !items.is_empty()
        });
    }

    /// Returns a digest that differs after any further change.
    pub fn compute_digest(&self) -> u32 {
        compute_digest(&format!("{:?}", self.0.keys()))
    }

    /// Removes the changes that are `accepted`, or all with `None`, and returns their acceptance.
    ///
    /// A digest covers a group of changes, so that any number fits into an annotation. A further
    /// change in a group raises all of it again, and so does an item that returns to the list.
    pub fn accept(&mut self, accepted: Option<&Acceptance>) -> Acceptance {
        let mut groups = BTreeMap::<u32, Vec<_>>::new();
        for (key, items) in std::mem::take(&mut self.0) {
            let digest = compute_digest(&format!("{key:?}"));
            groups.entry(digest % ACCEPTANCE_GROUPS).or_default().push((key, items));
        }
        let mut removed = Acceptance::new();
        for group in groups.into_values() {
            let keys = Vec::from_iter(group.iter().map(|(key, _)| key));
            let digest = compute_digest(&format!("{keys:?}"));
            let results = group.iter().map(|(_, items)| items.len()).sum();
            match accepted.map_or(Some(&results), |accepted| accepted.get(&digest)) {
                Some(&limit) if results <= limit => _ = removed.insert(digest, limit),
                _ => self.0.extend(group),
            }
        }
        removed
    }

    /// Returns the items that have a stale result.
    pub fn list_items(&self) -> ItemIndexes {
        self.0.values().flatten().copied().collect()
    }

    /// Lists the changes on indented lines.
    pub fn describe(&self) -> String {
        let indent = |reason: String| format!("\n  {}", reason.replace('\n', "\n    "));
        self.list_reasons().into_iter().map(indent).collect()
    }

    /// Describes the changes that affect the most items.
    pub fn list_reasons(&self) -> Vec<String> {
        let mut merged = BTreeMap::<&str, BTreeSet<u32>>::new();
        for ((description, _), items) in &self.0 {
            merged.entry(description).or_default().extend(items);
        }
        let mut sorted = Vec::from_iter(merged);
        sorted.sort_by_key(|(_, items)| std::cmp::Reverse(items.len()));
        let mut reasons = Vec::new();
        for (description, items) in sorted.iter().take(MAX_LISTED_CHANGES) {
            let mut lines = Vec::from_iter(description.lines().map(neutralize));
            lines[0] += &format!(" ({})", count(items.len() as u64, "item"));
            reasons.push(lines.join("\n"));
        }
        if sorted.len() > MAX_LISTED_CHANGES {
            reasons.push(format!("and {} more", sorted.len() - MAX_LISTED_CHANGES));
        }
        reasons
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(changes: &[(&str, &str, u32)]) -> Changes {
        let mut all = Changes::default();
        for (description, evidence, item) in changes {
            all.add(description.to_string(), evidence.to_string(), [*item]);
        }
        all
    }

    #[test]
    fn a_change_stays_accepted_until_the_same_thing_changes_again() {
        let accepted = build(&[("a", "2", 0), ("b", "2", 1)]).accept(None);
        let mut later = build(&[("a", "2", 0), ("b", "3", 1), ("c", "2", 2)]);
        assert_eq!(later.accept(Some(&accepted)).len(), 1);
        assert_eq!(Vec::from_iter(later.list_items().iter()), [1, 2]);
    }

    #[test]
    fn an_acceptance_covers_no_more_results_than_were_counted() {
        let both = [("a", "2", 0), ("a", "2", 1)];
        let mut grown = build(&both);
        grown.accept(Some(&build(&both[..1]).accept(None)));
        assert_eq!(grown.list_items().len(), 2);

        let accepted = build(&both).accept(None);
        assert_eq!(build(&both[..1]).accept(Some(&accepted)), accepted);
    }

    #[test]
    fn any_number_of_changes_can_be_accepted() {
        let build = || {
            let mut all = Changes::default();
            (0..5000).for_each(|item| all.add(item.to_string(), String::new(), item..item + 1));
            all
        };
        assert!(build().describe().ends_with("\n  and 4992 more"));
        let accepted = build().accept(None);
        assert!(accepted.len() <= ACCEPTANCE_GROUPS as usize);
        let mut later = build();
        later.accept(Some(&accepted));
        assert!(later.list_items().is_empty());
    }
}
