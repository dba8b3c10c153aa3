//! Finds objects that a manifest defines more than once, which dry runs cannot detect.

use std::collections::BTreeMap;

use piecework_client::untyped::Reporter;
use piecework_explain::{
    Argument, Blocker, Cause,
    text::{neutralize, quote},
};
use piecework_jobs::object::fields::is_job;

use crate::{document::Document, finding::Finding};

/// Returns a finding for each Pod, and if `includes_jobs` each Job, whose name is taken. Warns
/// about other objects that replace an earlier one.
pub fn find(
    documents: &[Document],
    namespace: &str,
    includes_jobs: bool,
    reporter: &dyn Reporter,
) -> Vec<Finding> {
    let mut seen = BTreeMap::new();
    let mut findings = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        let object = &document.object;
        let kind = document.kind();
        let Some(name) = object["metadata"]["name"].as_str() else { continue };
        let namespace = document.namespace().unwrap_or(namespace);
        let key = (object["apiVersion"].as_str(), kind, namespace, name);
        let Some(earlier) = seen.insert(key, document) else { continue };
        let place = earlier.origin.locate("").map(|at| format!(" ({at})")).unwrap_or_default();
        let message = format!("another {kind} of this run has the same name{place}");
        if (includes_jobs && is_job(object))
            || (kind == "Pod" && earlier.object["spec"] != object["spec"])
        {
            let title = document.title();
            let help = format!("rename one, or leave both out with --skip {}", quote(&title));
            let blocker = Blocker::new(Cause::Rejected, "metadata.name", message);
            let blocker = match kind {
                "Pod" => blocker.with_remedy(help, [Argument::Value("--skip", title)]),
                _ => blocker.with_remedy("rename one, or pass only one of the files", []),
            };
            findings.push(Finding { document: index, blocker });
        } else if !is_job(object) && earlier.object != *object {
            let note = document.format_message("metadata.name", &message);
            reporter.warn(&neutralize(&format!("{note}; the last one applied wins")));
        }
    }
    findings
}
