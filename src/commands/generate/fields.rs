//! Renders docs/reference/fields.md from the tables that the API server enforces.

use std::collections::BTreeMap;

use piecework_api::supported::{self, RejectWhen, Restriction};

use super::NOTICE;

pub fn render() -> String {
    format!(
        r"# Job and Pod fields

{NOTICE}

Every field is either accepted, or rejected at creation with an error that names it. A few accepted
fields [have no effect](compat.md#fields). `.**` includes all nested fields.

## Job

Paths are relative to `spec`.

### Accepted Job fields

{accepted_job}
### Rejected Job fields

{rejected_job}
## Pod

Paths are relative to a Pod's `spec` or a Job's `spec.template.spec`. `containers[]` also covers
init containers, except for fields that Kubernetes allows only on app containers and sidecars.

### Accepted Pod fields

Fields that accept only some values, such as `resources.limits`, are in the next section.

{accepted_pod}
### Rejected Pod fields

{rejected_pod}",
        accepted_job = render_accepted(supported::SUPPORTED_JOB_FIELDS),
        rejected_job = render_rejected(supported::JOB),
        accepted_pod = render_accepted(supported::SUPPORTED_POD_FIELDS),
        rejected_pod = render_rejected(supported::POD),
    )
}

/// Returns a table with one row for each object that contains accepted fields.
fn render_accepted(paths: &[&str]) -> String {
    let mut by_parent: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
    for &path in paths {
        let (parent, name) = match path.trim_end_matches(".**").rfind('.') {
            Some(dot) => (Some(&path[..dot]), &path[dot + 1..]),
            None => (None, path),
        };
        by_parent.entry(parent).or_default().push(name);
    }
    let mut table = String::from("| In | Fields |\n|---|---|\n");
    for (parent, mut names) in by_parent {
        names.sort_unstable();
        table += &format!("| `{}` | {} |\n", parent.unwrap_or("spec"), format_names(&names));
    }
    table
}

fn render_rejected(restrictions: &[Restriction]) -> String {
    let mut table = String::from("| Field | Rejected | Reason |\n|---|---|---|\n");
    for Restriction { pattern, when, message } in restrictions {
        let condition = match when {
            RejectWhen::Present => "even if empty".to_owned(),
            RejectWhen::Set => "when set".to_owned(),
            RejectWhen::NotIn(allowed) | RejectWhen::SysctlNotIn(allowed) => {
                format!("other than {}", format_names(allowed))
            }
            RejectWhen::ResourceNotIn(allowed) => {
                format!("standard resources other than {}", format_names(allowed))
            }
        };
        table += &format!("| `{pattern}` | {condition} | piecework {message} |\n");
    }
    table
}

fn format_names(names: &[&str]) -> String {
    format!("`{}`", names.join("`, `"))
}
