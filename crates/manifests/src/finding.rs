//! The blockers of a manifest, and their report.

use std::collections::BTreeSet;

use piecework_explain::{
    Blocker, Cause,
    text::{count, neutralize},
};

use crate::document::Document;

/// A blocker of one document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The index of the document that contains `blocker.field`.
    pub document: usize,
    pub blocker: Blocker,
}

/// Lists the findings in the order of the manifest, each with its remedy.
pub fn format_report(
    documents: &[Document],
    mut findings: Vec<Finding>,
    consequence: &str,
) -> String {
    findings.sort_by_cached_key(|Finding { document, blocker }| {
        (*document, documents[*document].origin.locate(&blocker.field))
    });
    let mut seen = BTreeSet::new();
    let mut report = String::new();
    for Finding { document, blocker } in &findings {
        // The replicas of a StatefulSet have claims of the same template.
        let is_claim = matches!(blocker.cause, Cause::UnboundClaim { .. });
        if seen.insert((document, if is_claim { &blocker.field } else { &blocker.message })) {
            let cause = documents[*document].format_message(&blocker.field, &blocker.message);
            let remedy = blocker.suggest_remedy();
            report += &format!("{}\n  help: {}\n", neutralize(&cause), neutralize(&remedy));
        }
    }
    format!("{report}error: found {}; {consequence}", count(seen.len() as u64, "blocker"))
}
