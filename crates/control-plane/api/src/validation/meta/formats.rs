//! Format checks for port names, HTTP header names and DNS search domains. Each returns one message
//! per violated rule.

use crate::names::MAX_SUBDOMAIN_BYTES;

/// Maximum length of a port name (RFC 6335).
const MAX_PORT_NAME_BYTES: usize = 15;

fn format_too_long(limit: usize) -> String {
    format!("must be no more than {limit} characters")
}

/// Validates a port name (RFC 6335, section 5.1).
pub fn validate_port_name(text: &str) -> Vec<String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let mut errors = vec![];
    if text.len() > MAX_PORT_NAME_BYTES {
        errors.push(format_too_long(MAX_PORT_NAME_BYTES));
    }
    if text.is_empty() || !text.bytes().all(is_allowed) {
        errors
            .push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !text.bytes().any(|byte| byte.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".into());
    }
    if text.contains("--") {
        errors.push("must not contain consecutive hyphens".into());
    }
    if text.starts_with('-') || text.ends_with('-') {
        errors.push("must not begin or end with a hyphen".into());
    }
    errors
}

/// Validates an HTTP header name in a probe or hook.
pub fn validate_header_name(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return vec![];
    }
    vec![
        "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. \
         'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')"
            .into(),
    ]
}

/// Validates a DNS search domain, which may contain underscores.
pub fn validate_search_domain(text: &str) -> Vec<String> {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_valid_label = |part: &str| {
        let bytes = part.strip_prefix('_').unwrap_or(part).as_bytes();
        matches!(
            (bytes.first(), bytes.last()),
            (Some(first), Some(last)) if is_alphanumeric(*first) && is_alphanumeric(*last)
        ) && bytes.iter().all(|byte| is_alphanumeric(*byte) || matches!(byte, b'-' | b'_'))
    };
    let mut errors = vec![];
    if text.len() > MAX_SUBDOMAIN_BYTES {
        errors.push(format_too_long(MAX_SUBDOMAIN_BYTES));
    }
    if !text.split('.').all(is_valid_label) {
        errors.push(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, \
             '_', '-' or '.', and must start and end with an alphanumeric character (e.g. \
             'example.com', regex used for validation is \
             '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')"
                .into(),
        );
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_each_violated_rule() {
        type Rule = fn(&str) -> Vec<String>;
        let rows: &[(Rule, &[(&str, usize)])] = &[
            (
                validate_port_name,
                &[
                    ("web", 0),
                    ("h2-c", 0),
                    ("", 2),
                    ("80", 1),
                    ("UP", 2),
                    ("-a--b", 2),
                    ("sixteen-letters-", 2),
                ],
            ),
            (validate_header_name, &[("X-Custom", 0), ("", 1), ("a b", 1), ("a_b", 1)]),
            (
                validate_search_domain,
                &[("a.b", 0), ("_tcp.b", 0), ("a_b", 0), ("", 1), ("a..b", 1), ("-a", 1), ("A", 1)],
            ),
        ];
        for (rule, cases) in rows {
            for (text, count) in *cases {
                assert_eq!(rule(text).len(), *count, "{text:?}");
            }
        }
    }
}
