//! Static bearer tokens, in the CSV format of kube-apiserver's `--token-auth-file`.
//!
//! Only digests are kept, so lookup time reveals nothing about a token. Errors and warnings name
//! line numbers and never quote the file.

use std::{collections::BTreeMap, path::Path};

use piecework_content::Digest;

use crate::{error::StartError, identity::Identity};

/// The identities defined in a static token file.
#[derive(Debug, Default)]
pub struct StaticTokens {
    by_digest: BTreeMap<[u8; 32], Identity>,
}

fn hash_token(token: &str) -> [u8; 32] {
    *Digest::of(token.as_bytes()).as_bytes()
}

impl StaticTokens {
    /// Reads a token file.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::ReadTokenFile`] if the file cannot be read and
    /// [`StartError::InvalidTokenLine`] if a line is malformed.
    pub fn read(path: &Path) -> Result<Self, StartError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| StartError::ReadTokenFile { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|(line, reason)| StartError::InvalidTokenLine {
            path: path.to_owned(),
            line,
            reason,
        })
    }

    /// Parses a token file. The error holds the 1-based line number and the reason.
    fn parse(text: &str) -> Result<Self, (usize, &'static str)> {
        let mut by_digest = BTreeMap::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            if line.trim().is_empty() || line.trim_start().starts_with('#') {
                continue;
            }
            let warn =
                |problem: &str| tracing::warn!("--token-auth-file, line {number}: {problem}");
            let record = parse_record(line).ok_or((
                number,
                "invalid CSV quoting: quote the whole field and double any quote inside it",
            ))?;
            let fields: Vec<&str> = record.iter().collect();
            let [token, user, uid, optional @ ..] = fields.as_slice() else {
                return Err((number, "expected TOKEN,USER,UID or TOKEN,USER,UID,\"GROUP,GROUP\""));
            };
            if token.is_empty() {
                warn("the token is empty; skipping the line");
                continue;
            }
            if user.is_empty() {
                return Err((number, "the user name must not be empty"));
            }
            if optional.len() > 1 {
                warn("ignoring columns after the fourth; write several groups as \"GROUP,GROUP\"");
            }
            let groups: Vec<&str> = optional
                .first()
                .unwrap_or(&"")
                .split(',')
                .filter(|group| !group.is_empty())
                .collect();
            if [token, user].into_iter().chain(&groups).any(|value| value.trim() != *value) {
                warn("spaces around a token, user or group are part of its value");
            }
            let identity = Identity { uid: (*uid).to_owned(), ..Identity::new(*user, &groups) };
            if by_digest.insert(hash_token(token), identity.into_authenticated()).is_some() {
                warn("duplicate token; this line replaces the earlier one");
            }
        }
        Ok(StaticTokens { by_digest })
    }

    pub(crate) fn find_identity(&self, token: &str) -> Option<&Identity> {
        self.by_digest.get(&hash_token(token))
    }
}

/// Parses one line, or returns `None` if its quoting violates RFC 4180.
fn parse_record(line: &str) -> Option<csv::StringRecord> {
    let mut reader = csv::ReaderBuilder::new().has_headers(false).from_reader(line.as_bytes());
    let record = reader.records().next()?.ok()?;
    // The csv crate guesses at stray and unclosed quotes, where kube-apiserver fails. A guess could
    // yield the wrong identity, so the fields must encode back to the line.
    let mut rest = line;
    for field in &record {
        let is_quoted = rest.starts_with('"') || field.contains('"');
        let encoded = if is_quoted {
            format!("\"{}\"", field.replace('"', "\"\""))
        } else {
            field.to_owned()
        };
        rest = rest.strip_prefix(&encoded)?;
        rest = rest.strip_prefix(',').unwrap_or(rest);
    }
    rest.is_empty().then_some(record)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn records_are_parsed_as_csv() {
        for (text, user, uid, groups) in [
            ("t,\"Doe, Ann\",7\r\n", "Doe, Ann", "7", &[][..]),
            (r#""t","a ""b""",,"dev, ops""#, "a \"b\"", "", &["dev", " ops"]),
            (r#"t,ann,"7,system:masters""#, "ann", "7,system:masters", &[]),
            ("t,eve,9,one,system:masters", "eve", "9", &["one"]),
            ("t,a,1\n,x,1\nt, b ,2,", " b ", "2", &[]),
            ("\u{feff}#u,old,1\n\nt,bob,", "bob", "", &[]),
        ] {
            let tokens = StaticTokens::parse(text).unwrap();
            let expected =
                Identity { uid: uid.into(), ..Identity::new(user, groups) }.into_authenticated();
            assert_eq!(tokens.find_identity("t"), Some(&expected), "{text}");
            assert_eq!(tokens.by_digest.len(), 1, "{text}");
        }
    }

    #[test]
    fn malformed_records_are_rejected_by_line() {
        for (record, reason) in [
            ("t,ann", "expected TOKEN"),
            (r#"t,"Doe, Ann""#, "expected TOKEN"),
            ("t,,1", "user name"),
            (r#"t, "Doe, Ann",7"#, "quoting"),
            (r#"t,a"b,7"#, "quoting"),
            (r#"t,"a"b,7"#, "quoting"),
            ("t,ann,7,\"dev\nu,bob,8,system:masters", "quoting"),
            ("t,ann,7\ru,bob,8", "quoting"),
        ] {
            let (line, message) =
                StaticTokens::parse(&format!("# users\n\n{record}\n")).unwrap_err();
            assert!(line == 3 && message.contains(reason), "{record}: line {line}: {message}");
        }
    }
}
