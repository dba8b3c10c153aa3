//! Name validation and generation (spec/api.md 6.1).
//!
//! Each validator returns one message per violated rule, or an empty list for a valid name.

/// Alphabet of generated suffixes, without vowels or easily confused characters.
pub const SUFFIX_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// Maximum prefix length of a generated name, leaving five of 63 bytes for the suffix.
pub const GENERATED_BASE_BYTES: usize = 58;
/// Maximum length of a DNS label, qualified name part or label value.
pub const MAX_LABEL_BYTES: usize = 63;
/// Maximum length of a DNS subdomain.
pub const MAX_SUBDOMAIN_BYTES: usize = 253;

/// Generates a name from `base`, truncated to 58 bytes at a character boundary, and five suffix
/// characters selected by `random`.
pub fn generate(base: &str, random: [u8; 5]) -> String {
    let mut name = crate::text::truncate(base, GENERATED_BASE_BYTES).to_owned();
    name.extend(
        random.iter().map(|i| SUFFIX_ALPHABET[*i as usize % SUFFIX_ALPHABET.len()] as char),
    );
    name
}

/// Returns whether [`generate`] can have appended `text`.
pub fn is_generated_suffix(text: &str) -> bool {
    text.len() == 5 && text.bytes().all(|byte| SUFFIX_ALPHABET.contains(&byte))
}

const LABEL_RULE: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric \
     characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  \
     or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const SUBDOMAIN_RULE: &str = "a lowercase RFC 1123 subdomain must consist of lower case \
     alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character \
     (e.g. 'example.com', regex used for validation is \
     '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const QUALIFIED_RULE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must \
     start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', \
     regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const LABEL_VALUE_RULE: &str = "a valid label must be an empty string or consist of alphanumeric \
     characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. \
     'MyValue',  or 'my_value',  or '12345', regex used for validation is \
     '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";

fn format_too_long(limit: usize) -> String {
    format!("must be no more than {limit} characters")
}

fn is_label(text: &str) -> bool {
    let bytes = text.as_bytes();
    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    matches!(
        (bytes.first(), bytes.last()),
        (Some(first), Some(last)) if is_alphanumeric(*first) && is_alphanumeric(*last)
    ) && bytes.iter().all(|b| is_alphanumeric(*b) || *b == b'-')
}

fn is_qualified_part(text: &str) -> bool {
    let bytes = text.as_bytes();
    matches!(
        (bytes.first(), bytes.last()),
        (Some(first), Some(last)) if first.is_ascii_alphanumeric() && last.is_ascii_alphanumeric()
    ) && bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// Validates a DNS-1123 label (at most 63 bytes).
pub fn validate_dns_label(text: &str) -> Vec<String> {
    let mut errors = vec![];
    if text.len() > MAX_LABEL_BYTES {
        errors.push(format_too_long(MAX_LABEL_BYTES));
    }
    if !is_label(text) {
        errors.push(if text.split('.').all(is_label) {
            "must not contain dots".into()
        } else {
            LABEL_RULE.into()
        });
    }
    errors
}

/// Validates a DNS-1035 label, which is a DNS-1123 label that starts with a letter.
pub fn validate_dns_1035_label(name: &str) -> Vec<String> {
    let mut errors = vec![];
    if name.len() > MAX_LABEL_BYTES {
        errors.push(format_too_long(MAX_LABEL_BYTES));
    }
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if !name.starts_with(|first: char| first.is_ascii_lowercase())
        || name.ends_with('-')
        || !name.bytes().all(is_allowed)
    {
        let rule = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', \
             start with an alphabetic character, and end with an alphanumeric character (e.g. \
             'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
        errors.push(rule.to_owned());
    }
    errors
}

/// Validates a DNS-1123 subdomain (at most 253 bytes).
pub fn validate_dns_subdomain(text: &str) -> Vec<String> {
    let mut errors = vec![];
    if text.len() > MAX_SUBDOMAIN_BYTES {
        errors.push(format_too_long(MAX_SUBDOMAIN_BYTES));
    }
    if !text.split('.').all(is_label) {
        errors.push(SUBDOMAIN_RULE.into());
    }
    errors
}

/// Validates the start of a name. It may end in `-`, because a suffix follows.
pub fn validate_prefix(prefix: &str, validate_name: fn(&str) -> Vec<String>) -> Vec<String> {
    let mut name = prefix.to_owned();
    if name.len() > 1 && name.ends_with('-') {
        // As upstream, the byte before the dash is not checked either.
        name.truncate(name.ceil_char_boundary(name.len() - 2));
        name.push('a');
    }
    validate_name(&name)
}

/// Validates a qualified name, `[prefix/]name`, as used for label keys, finalizers and condition
/// types.
pub fn validate_qualified_name(text: &str) -> Vec<String> {
    let mut errors = vec![];
    let parts: Vec<&str> = text.split('/').collect();
    let name = match parts.as_slice() {
        [name] => *name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".into());
            } else {
                errors.extend(
                    validate_dns_subdomain(prefix)
                        .into_iter()
                        .map(|error| format!("prefix part {error}")),
                );
            }
            *name
        }
        _ => {
            return vec![format!(
                "a qualified name {QUALIFIED_RULE} with an optional DNS subdomain prefix and '/' \
                 (e.g. 'example.com/MyName')"
            )];
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".into());
    } else if name.len() > MAX_LABEL_BYTES {
        errors.push(format!("name part {}", format_too_long(MAX_LABEL_BYTES)));
    }
    if !is_qualified_part(name) {
        errors.push(format!("name part {QUALIFIED_RULE}"));
    }
    errors
}

/// Validates a label value (at most 63 bytes, may be empty).
pub fn validate_label_value(text: &str) -> Vec<String> {
    let mut errors = vec![];
    if text.len() > MAX_LABEL_BYTES {
        errors.push(format_too_long(MAX_LABEL_BYTES));
    }
    if !text.is_empty() && !is_qualified_part(text) {
        errors.push(LABEL_VALUE_RULE.into());
    }
    errors
}

/// Validates a name that only needs to be a URL path segment, as for roles and bindings.
pub fn validate_path_segment(text: &str) -> Vec<String> {
    match text {
        "." | ".." => vec![format!("may not be '{text}'")],
        _ => ["/", "%"]
            .iter()
            .filter(|part| text.contains(**part))
            .map(|part| format!("may not contain '{part}'"))
            .collect(),
    }
}

/// Validates an environment variable name: printable ASCII except `=` (KEP-4369).
pub fn validate_env_var_name(text: &str) -> Vec<String> {
    if !text.is_empty() && text.bytes().all(|b| (b' '..=b'~').contains(&b) && b != b'=') {
        return vec![];
    }
    vec![
        "a valid environment variable name must consist only of printable ASCII characters other \
         than '='"
            .into(),
    ]
}

/// Validates a ConfigMap or Secret key, which must be usable as a file name.
pub fn validate_config_key(text: &str) -> Vec<String> {
    let mut errors = vec![];
    if text.len() > MAX_SUBDOMAIN_BYTES {
        errors.push(format_too_long(MAX_SUBDOMAIN_BYTES));
    }
    if text.is_empty()
        || !text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
    {
        errors.push(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. \
             'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is \
             '[-._a-zA-Z0-9]+')"
                .into(),
        );
    }
    match text {
        "." => errors.push("must not be '.'".into()),
        ".." => errors.push("must not be '..'".into()),
        text if text.starts_with("..") => errors.push("must not start with '..'".into()),
        _ => {}
    }
    errors
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn validates_names() {
        let long_label = "a".repeat(64);
        let long_domain = format!("{}.{}", "a".repeat(63), "b".repeat(190));
        type Rule = fn(&str) -> Vec<String>;
        let rows: &[(Rule, &str, &[&str], &[&str])] = &[
            (
                validate_dns_label,
                "label",
                &["a", "a-b", "0", "9x"],
                &["", "-a", "a-", "A", "a.b", "a_b", "ä", &long_label],
            ),
            (
                validate_dns_subdomain,
                "subdomain",
                &["a", "a.b", "a-b.c0"],
                &["", ".", "a..b", "a.", ".a", "A.b", "a/b", &long_domain],
            ),
            (
                validate_qualified_name,
                "qualified",
                &[
                    "a",
                    "A_b.c",
                    "example.com/My.Name",
                    "job-name",
                    "batch.kubernetes.io/job-tracking",
                ],
                &["", "/", "a/", "/a", "a/b/c", "-a", "E/x", &long_label],
            ),
            (
                validate_label_value,
                "value",
                &["", "a", "A.b_c-1"],
                &["-", "a b", "a/b", &long_label],
            ),
            (
                validate_env_var_name,
                "env",
                &["A", "a.b", "1x", "A B", "a-b"],
                &["", "A=B", "ä", "a\tb"],
            ),
            (
                validate_config_key,
                "key",
                &["a", "ca.crt", ".dockerconfigjson", "A_b"],
                &["", "a/b", ".", "..", "..a", "a b"],
            ),
        ];
        for (rule, label, good, bad) in rows {
            for text in *good {
                assert_eq!(rule(text), Vec::<String>::new(), "{label} {text:?}");
            }
            for text in *bad {
                assert!(!rule(text).is_empty(), "{label} {text:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_generated_name_fits_a_label(
            base in "[a-z]([-a-z0-9]{0,80}[a-z0-9])?",
            random in proptest::array::uniform5(any::<u8>())
        ) {
            let name = generate(&base, random);
            prop_assert!(name.len() <= MAX_LABEL_BYTES);
            prop_assert!(validate_dns_label(&name).is_empty());
        }
        #[test]
        fn never_panics(base in ".*", random in proptest::array::uniform5(any::<u8>())) {
            generate(&base, random);
            for rule in [
                validate_dns_label,
                validate_dns_subdomain,
                validate_qualified_name,
                validate_label_value,
                validate_env_var_name,
                validate_config_key,
            ] {
                rule(&base);
            }
        }
    }
}
