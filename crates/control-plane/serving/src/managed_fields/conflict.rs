//! Detects apply conflicts and reports them as a 409 status (spec/api.md 6.8, "Conflict (SSA)").

use piecework_api::status::{Cause, Details, Status};

use super::{
    entries::{ManagedFieldsEntry, Operation},
    set::FieldSet,
};

/// Conflicting fields, grouped by their current owner.
pub(super) struct Conflicts(pub(super) Vec<(String, FieldSet)>);

impl Conflicts {
    /// Finds the entries in `others` that own a field in `changed`.
    pub(super) fn find<'e>(
        others: impl Iterator<Item = &'e ManagedFieldsEntry>,
        changed: &FieldSet,
    ) -> Self {
        let owners =
            others.map(|entry| (format_owner(entry), entry.decode_fields().intersection(changed)));
        Conflicts(owners.filter(|(_, set)| !set.is_empty()).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes conflicts on the given fields.
    pub(super) fn allow(&mut self, fields: &FieldSet) {
        for (_, set) in &mut self.0 {
            set.subtract(fields);
        }
        self.0.retain(|(_, set)| !set.is_empty());
    }

    pub(super) fn into_status(self) -> Status {
        let pairs: Vec<(&str, String)> = self
            .0
            .iter()
            .flat_map(|(owner, set)| {
                set.format_paths().into_iter().map(move |path| (owner.as_str(), path))
            })
            .collect();
        let message = match pairs.as_slice() {
            [(owner, path)] => {
                format!("Apply failed with 1 conflict: conflict with {owner}: {path}")
            }
            many => {
                let lines: Vec<String> = self
                    .0
                    .iter()
                    .flat_map(|(owner, set)| {
                        let paths = set.format_paths().into_iter().map(|path| format!("- {path}"));
                        std::iter::once(format!("conflicts with {owner}:")).chain(paths)
                    })
                    .collect();
                format!("Apply failed with {} conflicts: {}", many.len(), lines.join("\n"))
            }
        };
        let causes = pairs.into_iter().map(|(owner, field)| Cause {
            reason: "FieldManagerConflict".to_owned(),
            message: format!("conflict with {owner}"),
            field,
        });
        let mut status = Status::failure(409, "Conflict", message);
        status.details = Some(Details { causes: causes.collect(), ..Details::default() });
        status
    }
}

/// Formats an owner, such as `"kubectl" with subresource "status" using batch/v1`.
fn format_owner(entry: &ManagedFieldsEntry) -> String {
    let mut text = format!("{:?}", entry.manager);
    if !entry.subresource.is_empty() {
        text.push_str(&format!(" with subresource {:?}", entry.subresource));
    }
    if entry.operation == Operation::Update {
        text.push_str(&format!(" using {}", entry.api_version));
    }
    text
}
