use super::*;
use crate::read::parse_for_test;

/// The kind, metadata and other fields of each object.
const APPLICATION: [(&str, &str, &str); 15] = [
    ("Job", "name: migrate", "spec: {serviceAccountName: admin, secretRef: {name: web}}"),
    ("Job", "name: report, annotations: {piecework.dev/after-success: load}", ""),
    ("Job", "name: load", ""),
    ("Service", "name: loader", "spec: {selector: {job-name: load}}"),
    ("Pod", "name: client", "spec: {args: [loader]}"),
    ("Job", "name: wipe, annotations: {helm.sh/hook: pre-delete}", ""),
    // `db:5432`
    ("Secret", "name: web", "data: {address: ZGI6NTQzMg==}"),
    ("Service", "name: db", "spec: {selector: {app: db}}"),
    ("StatefulSet", "name: pg", "spec: {template: {metadata: {labels: {app: db}}}}"),
    ("Service", "name: web", "spec: {selector: {app: web}}"),
    ("Deployment", "name: web", "spec: {template: {metadata: {labels: {app: web}}}}"),
    ("ServiceAccount", "name: admin", ""),
    ("RoleBinding", "name: grant", "subjects: [{name: admin}]\nroleRef: {name: 'app:edit'}"),
    ("Role", "name: 'app:edit'", ""),
    ("NetworkPolicy", "name: deny", ""),
];

fn choose(only: &str, skip: &str) -> Result<String, String> {
    let parse = |text: &str| text.split_whitespace().map(|word| word.parse().unwrap()).collect();
    let objects = APPLICATION.map(|(kind, metadata, rest)| {
        format!("---\napiVersion: v1\nkind: {kind}\nmetadata: {{{metadata}}}\n{rest}\n")
    });
    let mut documents = parse_for_test(&objects.concat());
    let filter = ObjectFilter { only: parse(only), skip: parse(skip) };
    filter.apply(&mut documents).map_err(|error| error.to_string())?;
    Ok(Vec::from_iter(documents.iter().map(Document::name)).join(" "))
}

#[test]
fn a_selected_job_brings_what_it_needs() {
    assert_eq!(choose("Job/migrate", "").unwrap(), "migrate web db pg admin grant app:edit deny");
    assert_eq!(choose("job/report", "netpol").unwrap(), "report load");
}

#[test]
fn a_deletion_hook_is_selected_only_by_name() {
    assert_eq!(choose("jobs", "job/migrate").unwrap(), "report load deny");
    assert_eq!(choose("job/wipe", "").unwrap(), "wipe deny");
}

#[test]
fn a_pattern_that_matches_nothing_lists_the_choices() {
    assert!(
        choose("", "svc/typo").unwrap_err().ends_with("service/db, service/loader, service/web")
    );
    assert!(choose("migrate", "").unwrap_err().ends_with(": job/migrate"));
}

#[test]
fn the_job_behind_a_needed_service_must_be_selected() {
    assert!(choose("pod/client", "").unwrap_err().contains("add --only job/load "));
    assert_eq!(choose("pod/client job/load", "").unwrap(), "load loader client deny");
}
