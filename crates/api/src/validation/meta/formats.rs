//! Spellings that only Pods know: names of ports, HTTP headers and search domains.
//!
//! In: a text. Out: nothing when it fits, else the sentences that tell the rule. Never: a look at what is named.

use crate::names::SUBDOMAIN_BYTES;

/// Longest port name, in bytes (RFC 6335).
const MAX_PORT_NAME_BYTES: usize = 15;

fn too_long(limit: usize) -> String {
    format!("must be no more than {limit} characters")
}

/// A port's name (RFC 6335, section 5.1): one sentence for each broken rule.
pub fn port_name(text: &str) -> Vec<String> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let mut wrong = vec![];
    if text.len() > MAX_PORT_NAME_BYTES {
        wrong.push(too_long(MAX_PORT_NAME_BYTES));
    }
    if text.is_empty() || !text.bytes().all(plain) {
        wrong.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !text.bytes().any(|byte| byte.is_ascii_lowercase()) {
        wrong.push("must contain at least one letter (a-z)".into());
    }
    if text.contains("--") {
        wrong.push("must not contain consecutive hyphens".into());
    }
    if text.starts_with('-') || text.ends_with('-') {
        wrong.push("must not begin or end with a hyphen".into());
    }
    wrong
}

/// The name of an HTTP header, as probes and hooks send it.
pub fn header_name(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
        return vec![];
    }
    vec![
        "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')"
            .into(),
    ]
}

/// A domain that resolvers append: a subdomain in which names of services may have underscores.
pub fn search_domain(text: &str) -> Vec<String> {
    let edge = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let fits = |part: &str| {
        let bytes = part.strip_prefix('_').unwrap_or(part).as_bytes();
        matches!((bytes.first(), bytes.last()), (Some(first), Some(last)) if edge(*first) && edge(*last))
            && bytes.iter().all(|byte| edge(*byte) || matches!(byte, b'-' | b'_'))
    };
    let mut wrong = vec![];
    if text.len() > SUBDOMAIN_BYTES {
        wrong.push(too_long(SUBDOMAIN_BYTES));
    }
    if !text.split('.').all(fits) {
        wrong.push(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an \
             alphanumeric character (e.g. 'example.com', regex used for validation is \
             '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')"
                .into(),
        );
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fits_and_how_much_is_wrong() {
        type Rule = fn(&str) -> Vec<String>;
        let rows: &[(Rule, &[(&str, usize)])] = &[
            (port_name, &[("web", 0), ("h2-c", 0), ("", 2), ("80", 1), ("UP", 2), ("-a--b", 2), ("sixteen-letters-", 2)]),
            (header_name, &[("X-Custom", 0), ("", 1), ("a b", 1), ("a_b", 1)]),
            (search_domain, &[("a.b", 0), ("_tcp.b", 0), ("a_b", 0), ("", 1), ("a..b", 1), ("-a", 1), ("A", 1)]),
        ];
        for (rule, cases) in rows {
            for (text, count) in *cases {
                assert_eq!(rule(text).len(), *count, "{text:?}");
            }
        }
    }
}
