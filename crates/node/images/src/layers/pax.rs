//! The records of a PAX extended header (POSIX.1-2008, `pax`, "pax Extended Header").
//!
//! The `tar` crate splits records at newlines, although values may contain them: file capabilities
//! and ACLs are binary. This module splits them by their length prefix.

/// The records of one archive entry, in order.
#[derive(Debug, Default)]
pub struct PaxRecords(Vec<(Vec<u8>, Vec<u8>)>);

impl PaxRecords {
    /// Parses `body` up to the first malformed record. Newlines inside records are masked in
    /// place, so that the `tar` crate still finds `size`, `uid` and `gid` behind them.
    pub fn extract(mut body: &mut [u8]) -> Self {
        let mut records = Vec::new();
        while let Some((length, key, value)) = parse_record(body) {
            records.push((key.to_vec(), value.to_vec()));
            let (record, rest) = body.split_at_mut(length);
            record[..length - 1]
                .iter_mut()
                .filter(|byte| **byte == b'\n')
                .for_each(|byte| *byte = b'?');
            body = rest;
        }
        Self(records)
    }

    /// Returns the last value of `key`, unless it is empty.
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        self.0
            .iter()
            .rfind(|(record_key, _)| record_key == key.as_bytes())
            .map(|(_, value)| value.as_slice())
            .filter(|value| !value.is_empty())
    }

    /// Iterates over the records whose key starts with `prefix`, with the prefix removed.
    pub fn filter_by_prefix(&self, prefix: &'static str) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().filter_map(move |(key, value)| {
            Some((key.strip_prefix(prefix.as_bytes())?, value.as_slice()))
        })
    }
}

/// Parses a decimal number.
pub fn parse_number(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses the leading `LENGTH KEY=VALUE\n`.
fn parse_record(body: &[u8]) -> Option<(usize, &[u8], &[u8])> {
    let space = body.iter().position(|byte| *byte == b' ')?;
    let length = usize::try_from(parse_number(&body[..space])?).ok()?;
    let pair = body.get(space + 1..length)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    Some((length, &pair[..equals], &pair[equals + 1..]))
}
