//! Renders docs/reference/fields.md from the tables that the API server enforces.

use piecework_api::supported::{self, RejectWhen, Restriction};

use super::markdown::NOTICE;

pub fn render() -> String {
    format!(
        r"# Job and Pod fields

{NOTICE}

Every field is either accepted, or rejected at creation with an error that names it. A few accepted
fields [have no effect](compat.md#fields).

## Rejected Job fields

Paths are relative to `spec`.

{rejected_job}
## Rejected Pod fields

Paths are relative to a Pod's `spec` or a Job's `spec.template.spec`. `containers[]` also covers
init and ephemeral containers.

{rejected_pod}
## Accepted fields

The types are those of the Kubernetes API, as `kubectl explain` shows them. An `EphemeralContainer`
also has the fields of a `Container`. The tables above take precedence, and also have the fields
that accept only some values, such as `resources.limits`.

{accepted}",
        rejected_job = render_rejected(supported::JOB),
        rejected_pod = render_rejected(supported::POD),
        accepted = render_accepted(),
    )
}

/// Returns a table with one row for each type that has accepted fields.
fn render_accepted() -> String {
    let mut types = supported::SUPPORTED_FIELDS.to_vec();
    types.sort_unstable();
    let mut table = String::from("| Type | Fields |\n|---|---|\n");
    for (name, fields) in types {
        table += &format!("| `{name}` | {} |\n", format_names(&Vec::from_iter(fields.split(' '))));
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
