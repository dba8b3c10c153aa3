//! The named string formats of Kubernetes' `format` library.

use crate::{names, string_formats};

/// Returns the rules that a text violates.
type Validator = fn(&str) -> Vec<String>;

pub(super) const FORMATS: &[(&str, Validator)] = &[
    ("dns1123Label", names::validate_dns_label),
    ("dns1123Subdomain", names::validate_dns_subdomain),
    ("dns1035Label", names::validate_dns_1035_label),
    ("dns1123LabelPrefix", |text| names::validate_prefix(text, names::validate_dns_label)),
    ("dns1123SubdomainPrefix", |text| names::validate_prefix(text, names::validate_dns_subdomain)),
    ("dns1035LabelPrefix", |text| names::validate_prefix(text, names::validate_dns_1035_label)),
    ("qualifiedName", names::validate_qualified_name),
    ("labelValue", names::validate_label_value),
    ("uri", |text| validate_as_in_schema(text, "uri", "invalid URI")),
    ("uuid", |text| validate_as_in_schema(text, "uuid", "does not match the UUID format")),
    ("byte", |text| validate_as_in_schema(text, "byte", "invalid base64")),
    ("date", |text| validate_as_in_schema(text, "date", "invalid date")),
    ("datetime", |text| validate_as_in_schema(text, "datetime", "invalid datetime")),
];

/// An entry of [`FORMATS`].
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Format(usize);

impl Format {
    pub(super) fn find(name: &str) -> Option<Self> {
        FORMATS.iter().position(|(known, _)| *known == name).map(Self)
    }

    pub(super) fn validate(&self, text: &str) -> Vec<String> {
        FORMATS[self.0].1(text)
    }
}

fn validate_as_in_schema(text: &str, format: &str, message: &str) -> Vec<String> {
    let is_valid = string_formats::find(format).is_some_and(|has_format| has_format(text));
    if is_valid { Vec::new() } else { vec![message.to_owned()] }
}
