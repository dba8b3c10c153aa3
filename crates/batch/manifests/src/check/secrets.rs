//! Recognizes Secrets that hold ciphertext or placeholders instead of their values.
//!
//! Messages name keys and never values, since a real password can resemble a placeholder.

use piecework_explain::{Blocker, Cause};

use crate::{
    data_usage::DataKind, document::Document, fields::read_data, finding::Finding,
    remedy::data::suggest_source, variables::syntax::is_placeholder,
};

/// The starts of values that SOPS, eyaml, EJSON and Ansible Vault have encrypted.
const CIPHERTEXT_PREFIXES: [&str; 5] =
    ["ENC[AES256_GCM,", "ENC[PKCS7,", "ENC[GPG,", "EJ[1:", "$ANSIBLE_VAULT;"];
const TEMPLATE_NAMES: [&str; 6] = ["template", "tmpl", "tpl", "example", "sample", "dist"];

/// Returns whether `document` has to be decrypted before it is applied.
pub fn is_encrypted(document: &Document) -> bool {
    let is_ciphertext = |text: &str| CIPHERTEXT_PREFIXES.iter().any(|each| text.starts_with(each));
    document.object["sops"].is_object()
        || (document.kind() == "Secret"
            && read_data(&document.object).any(|(_, value)| is_ciphertext(&value)))
}

/// Returns whether a Secret in the file `path` may be waiting for its values. This is broader than
/// [`find_placeholders`], because it only withholds a suggestion.
pub fn may_be_template(document: &Document, path: &str) -> bool {
    let mut words = path.rsplit('/').next().unwrap_or_default().split(['.', '-', '_']);
    let is_unfilled =
        |text: &str| text.is_empty() || text.to_uppercase().lines().any(is_placeholder);
    document.kind() == "Secret"
        && (words.any(|word| TEMPLATE_NAMES.contains(&word))
            || read_data(&document.object).any(|(_, value)| is_unfilled(&value)))
}

/// Replaces the findings of each encrypted object with one that says so.
pub fn explain_encrypted(documents: &[Document], findings: &mut Vec<Finding>) {
    for index in (0..documents.len()).filter(|&index| is_encrypted(&documents[index])) {
        findings.retain(|finding| finding.document != index);
        findings.push(describe(documents, index, "it is encrypted", "decrypt the file first"));
    }
}

/// Returns a finding for each Secret of a file that has a placeholder, and none of `known`.
pub fn find_placeholders(documents: &[Document], known: &[Finding]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, document) in documents.iter().enumerate() {
        if document.kind() == "Secret"
            && document.origin.has_source()
            && known.iter().all(|finding| finding.document != index)
            && let Some((key, _)) =
                read_data(&document.object).find(|(_, text)| is_placeholder(text))
        {
            let message = format!("the key {key:?} holds a placeholder");
            findings.push(describe(documents, index, &message, "fill it in"));
        }
    }
    findings
}

fn describe(documents: &[Document], index: usize, message: &str, help: &str) -> Finding {
    let mut blocker = Blocker::new(Cause::Rejected, "", message).with_remedy(help, []);
    if let Some(kind) = DataKind::parse(documents[index].kind()) {
        let source = suggest_source(documents, kind, documents[index].name());
        let help = format!("{help}, or for a temporary server {}", source.help);
        blocker = blocker.with_remedy(help, source.arguments);
    }
    Finding { document: index, blocker }
}
