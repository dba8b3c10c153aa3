//! Suggests valid names for misspelled fields.

use piecework_api::schema::{self, Definition, Type};

/// A suggestion may differ by one edit for this many characters.
const CHARACTERS_PER_EDIT: usize = 4;

/// Returns the candidate that is most similar to `name`, if any is close. Case is ignored.
pub fn find_similar<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_lowercase();
    let (distance, closest) = candidates
        .map(|candidate| (strsim::osa_distance(&name, &candidate.to_lowercase()), candidate))
        .min()?;
    (distance <= name.len().div_ceil(CHARACTERS_PER_EDIT)).then_some(closest)
}

/// Suggests a replacement for the unknown field at `path`: a similar name in the same object, or
/// else the full path of a field with the same name at another level.
pub fn suggest_field(api_version: &str, kind: &str, path: &str) -> Option<String> {
    let mut segments: Vec<&str> = path.split('.').collect();
    let name = segments.pop()?;
    let mut ancestors = vec![schema::by_kind(api_version, kind)?];
    for segment in &segments {
        ancestors.push(descend(ancestors.last()?, segment)?);
    }
    let siblings = ancestors.last()?.fields.iter().map(|field| field.name.as_str());
    if let Some(similar) = find_similar(name, siblings) {
        return Some(similar.to_owned());
    }
    let detours: [&[&str]; 7] = [
        &[],
        &["spec"],
        &["template", "spec"],
        &["containers[0]"],
        &["spec", "containers[0]"],
        &["template", "spec", "containers[0]"],
        &["spec", "template", "spec", "containers[0]"],
    ];
    ancestors.iter().enumerate().rev().find_map(|(depth, ancestor)| {
        detours.iter().find_map(|detour| {
            detour.iter().copied().try_fold(*ancestor, descend)?.field(name)?;
            Some([&segments[..depth], detour, &[name]].concat().join("."))
        })
    })
}

fn descend(parent: &'static Definition, segment: &str) -> Option<&'static Definition> {
    let mut field_type = &parent.field(segment.split('[').next()?)?.field_type;
    if let Type::List(element) = field_type {
        field_type = element;
    }
    match field_type {
        Type::Object(id) => Some(id.get()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_similar_and_misplaced_fields() {
        for (path, expected) in [
            ("spec.backofflimit", Some("backoffLimit")),
            ("spec.template.spec.containers[1].comand", Some("command")),
            ("spec.template.spec.backoffLimit", Some("spec.backoffLimit")),
            ("spec.restartPolicy", Some("spec.template.spec.restartPolicy")),
            ("spec.command", Some("spec.template.spec.containers[0].command")),
            ("spec.nonsense", None),
        ] {
            assert_eq!(suggest_field("batch/v1", "Job", path).as_deref(), expected, "{path}");
        }
    }
}
