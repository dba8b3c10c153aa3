//! The string formats that a schema can require, with upstream's reading of each.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::LazyLock,
};

use jiff::SignedDuration;
use regex::Regex;

/// Returns true if a string has the format.
pub(crate) type FormatCheck = fn(&str) -> bool;

/// Matches all of a text against the concatenated patterns, which are compiled on first use.
macro_rules! is_match {
    ($text:expr, $($pattern:literal),+) => {{
        static REGEX: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new(concat!("^(?:", $($pattern,)+ ")$")).expect("the pattern is valid")
        });
        REGEX.is_match($text)
    }};
}

/// Looks up a format. Dashes in its name are ignored.
pub(crate) fn find(name: &str) -> Option<FormatCheck> {
    let check: FormatCheck = match name.replace('-', "").as_str() {
        "bsonobjectid" => |text| is_hex(text, 24),
        "byte" => is_base64,
        "cidr" => is_cidr,
        "creditcard" => is_credit_card,
        "date" => is_date,
        "datetime" => is_date_time,
        "duration" => |text| parse_duration(text).is_some(),
        "email" => is_email,
        "hexcolor" => |text| is_match!(text, "#?([[:xdigit:]]{3}){1,2}"),
        "hostname" => is_hostname,
        "ipv4" => |text| text.contains('.') && parse_address(text).is_some(),
        "ipv6" => |text| text.parse::<Ipv6Addr>().is_ok(),
        "isbn" => |text| is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10,
        "isbn13" => is_isbn13,
        "mac" => is_mac,
        "password" => |_| true,
        "rgbcolor" => is_rgb_color,
        "ssn" => |text| is_match!(text, "[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}"),
        "uri" => is_uri,
        "uuid" => |text| parse_uuid(text).is_some(),
        "uuid3" => |text| matches!(parse_uuid(text), Some((3, _))),
        "uuid4" => |text| matches!(parse_uuid(text), Some((4, 8..=11))),
        "uuid5" => |text| matches!(parse_uuid(text), Some((5, 8..=11))),
        _ => return None,
    };
    Some(check)
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_base64(text: &str) -> bool {
    text.len().is_multiple_of(4) && is_match!(text, "[A-Za-z0-9+/]+={0,2}")
}

/// Parses an IP address. IPv4 may have leading zeros.
fn parse_address(text: &str) -> Option<IpAddr> {
    if !is_match!(text, r"[0-9]+(\.[0-9]+){3}") {
        return text.parse().ok();
    }
    let octets: Vec<u8> = text.split('.').filter_map(|octet| octet.parse().ok()).collect();
    <[u8; 4]>::try_from(octets).ok().map(IpAddr::from)
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    let bits = if address.contains(':') { 128 } else { 32 };
    parse_address(address).is_some()
        && !length.starts_with('+')
        && length.parse::<u8>().is_ok_and(|length| length <= bits)
}

fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)].into_iter().any(|(separator, width)| {
        text.split(separator).all(|group| is_hex(group, width))
            && matches!(text.split(separator).count() * width, 12 | 16 | 40)
    })
}

fn is_hostname(text: &str) -> bool {
    text.len() <= 255
        && text.split('.').all(|label| label.len() <= 63)
        && is_match!(
            text,
            r"[0-9\pL\pS]-?[0-9\pL\pS]*|",
            r"([0-9\pL\pS]+(-+[0-9\pL\pS]+)*\.)+\pL{2,}"
        )
}

/// Accepts what can be the target of an HTTP request: an absolute URI, an absolute path, or `*`.
pub(crate) fn is_uri(text: &str) -> bool {
    if text.contains(|next: char| next.is_ascii_control()) {
        return false;
    }
    let target = text.split('?').next().unwrap_or_default();
    let has_valid_escapes = is_match!(target, "([^%]|%[[:xdigit:]]{2})*");
    match target.split_once(':').filter(|parts| is_match!(parts.0, "[A-Za-z][A-Za-z0-9+.-]*")) {
        Some((_, rest)) if let Some(rest) = rest.strip_prefix("//") => {
            has_valid_escapes && is_authority(rest.split('/').next().unwrap_or_default())
        }
        Some((_, rest)) => has_valid_escapes || !rest.starts_with('/'),
        None => text == "*" || has_valid_escapes && text.starts_with('/'),
    }
}

/// Accepts `[USER@]HOST[:PORT]`. The host may be empty, and escapes only `%` and non-ASCII bytes.
fn is_authority(text: &str) -> bool {
    let (user, host) = text.rsplit_once('@').unwrap_or(("", text));
    let has_valid_form = match host.rsplit_once('[') {
        Some((_, literal)) => {
            let address = literal.split(['%', ']']).next().unwrap_or_default();
            address.parse::<Ipv6Addr>().is_ok()
                && is_match!(literal, r"[^%\]]*(%25.+)?\](:[0-9]*)?")
        }
        None => is_match!(host, "[^:]*|.*:[0-9]*"),
    };
    is_match!(user, "[A-Za-z0-9._:~!$&'()*+,;=%@-]*")
        && is_match!(host, r"([^ #%\\^`{|}]|%25|%[89A-Fa-f])*")
        && has_valid_form
}

/// Accepts an RFC 5322 address with an optional display name.
fn is_email(text: &str) -> bool {
    let bracketed = text.trim().strip_suffix('>').and_then(|text| text.rsplit_once('<'));
    let address = bracketed.map_or(text.trim(), |(_, address)| address);
    let is_dot_atom = |text: &str| {
        text.split('.').all(|atom| is_match!(atom, r#"[^[:cntrl:] ()<>\[\]:;@\\,"]+"#))
    };
    address.rsplit_once('@').is_some_and(|(local, domain)| {
        (is_dot_atom(local) || is_match!(local, r#""([^"\\]|\\.)+""#)) && is_dot_atom(domain)
    })
}

fn is_date(text: &str) -> bool {
    is_match!(text, "[0-9]{4}-[0-9]{2}-[0-9]{2}") && text.parse::<jiff::civil::Date>().is_ok()
}

fn is_date_time(text: &str) -> bool {
    text.split_once(['T', 't']).is_some_and(|(date, time)| {
        is_date(date)
            && is_match!(
                time,
                "([01][0-9]|2[0-3])(:[0-5][0-9]){2}([.,][0-9]+)?",
                "([Zz]|[+-][0-9]{2}:[0-9]{2})"
            )
    })
}

/// Parses a Go duration, or else sums the numbers with a known unit in a text such as `1d12h` or
/// `90 minutes`.
pub(crate) fn parse_duration(text: &str) -> Option<SignedDuration> {
    /// Abbreviations, the start of the full name, and seconds.
    const UNITS: [(&[&str], &str, f64); 8] = [
        (&["ns"], "nano", 1e-9),
        (&["us", "µs"], "micro", 1e-6),
        (&["ms"], "milli", 1e-3),
        (&["s"], "sec", 1.0),
        (&["m"], "min", 60.0),
        (&["h", "hr"], "hour", 3600.0),
        (&["d"], "day", 86_400.0),
        (&["w", "wk"], "week", 604_800.0),
    ];
    if let Some(duration) = crate::duration::parse(text) {
        return Some(duration);
    }
    let text = text.to_ascii_lowercase();
    let mut rest = text.as_str();
    let mut total: Option<SignedDuration> = None;
    let is_numeric = |next: char| next.is_ascii_digit() || next == '.';
    while let Some(start) = rest.find(is_numeric) {
        let term = &rest[start..];
        rest = term.trim_start_matches(is_numeric);
        let word = rest.trim_start().split(|next: char| !next.is_alphabetic()).next()?;
        let unit = UNITS
            .into_iter()
            .find(|(short, full, _)| short.contains(&word) || word.starts_with(*full));
        if let (Ok(count), Some((.., seconds))) =
            (term[..term.len() - rest.len()].parse::<f64>(), unit)
        {
            let duration = SignedDuration::try_from_secs_f64(count * seconds).ok()?;
            total = Some(total.unwrap_or_default().checked_add(duration)?);
        }
    }
    total
}

/// Returns the digits that hold the version and the variant of a UUID.
fn parse_uuid(text: &str) -> Option<(u32, u32)> {
    if !is_match!(text, "[[:xdigit:]]{8}(-?[[:xdigit:]]{4}){4}[[:xdigit:]]{8}") {
        return None;
    }
    let digit = |index| text.chars().filter_map(|next| next.to_digit(16)).nth(index);
    digit(12).zip(digit(16))
}

fn is_rgb_color(text: &str) -> bool {
    let is_channel = |text: &str| {
        text.parse::<u8>().is_ok_and(|channel| channel.to_string().len() == text.len())
    };
    text.strip_prefix("rgb(").and_then(|text| text.strip_suffix(')')).is_some_and(|channels| {
        channels.split(',').count() == 3 && channels.split(',').map(str::trim).all(is_channel)
    })
}

/// Sums `weigh(position, digit)`, counting positions from the right. `X` stands for ten.
fn sum_digits(digits: &str, weigh: fn(u32, u32) -> u32) -> u32 {
    let digits = digits.chars().rev().map(|digit| digit.to_digit(10).unwrap_or(10));
    digits.zip(0..).map(|(digit, position)| weigh(position, digit)).sum()
}

fn is_isbn10(text: &str) -> bool {
    let digits = text.replace([' ', '-'], "");
    is_match!(&digits, "[0-9]{9}[0-9X]")
        && sum_digits(&digits, |position, digit| (position + 1) * digit).is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits = text.replace([' ', '-'], "");
    is_match!(&digits, "[0-9]{13}")
        && sum_digits(&digits, |position, digit| (position % 2 * 2 + 1) * digit).is_multiple_of(10)
}

/// Checks the issuer's prefix, the length and the Luhn checksum.
fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let has_issuer = match digits.len() {
        13 => digits.starts_with('4'),
        14 => is_match!(&digits, "(30[0-5]|36|38).*"),
        15 => is_match!(&digits, "(34|37|1800|2131).*"),
        16 => is_match!(&digits, "(35|4|5[1-5]|6011|65).*"),
        _ => false,
    };
    let weigh = |position: u32, digit: u32| {
        let product = digit << (position % 2);
        product / 10 + product % 10
    };
    has_issuer && sum_digits(&digits, weigh).is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_have_days_and_fractions() {
        for (text, hours) in [("1d12h", 36), ("0.5d", 12), ("120 Minutes", 2), ("-1h", -1)] {
            assert_eq!(parse_duration(text), Some(SignedDuration::from_hours(hours)));
        }
    }

    #[test]
    fn formats_separate_valid_from_invalid_strings() {
        // Examples are separated by `|`.
        for (name, valid, invalid) in [
            ("bsonobjectid", "0123456789abcdef01234567", "0123"),
            ("byte", "YQ==|YR==|YWJj", "|YQ|-_-_"),
            ("cidr", "01.2.3.4/8|::/128", "::/129|1.2.3.4/33|1.2.3.4"),
            (
                "creditcard",
                "4111 1111 1111 1111|340000000000009|30000000000004",
                "4111111111111112",
            ),
            ("date", "2020-02-29", "2020-02-30|20200229"),
            (
                "date-time",
                "2020-01-01t00:00:00z|2020-01-01T00:00:00.1+02:00",
                "2020-01-01T00:00:00",
            ),
            ("duration", "0|1.5h|1d12h|90 minutes|1hr", "|1|1y|1 hrs"),
            ("email", "a@b|A B <a@b.c>|\"a b\"@c", "a|a b@c|a..b@c"),
            ("hexcolor", "fff|#00ff00", "#ffff"),
            ("hostname", "a|a-b|ab-c.de|é.com", "|a.b|1.2.3.4|a_b|a.com."),
            ("ipv4", "1.2.3.4|01.2.3.4|::ffff:1.2.3.4", "1.2.3|1.2.3.256|::1"),
            ("ipv6", "::1", "1.2.3.4"),
            ("isbn", "0-321-75104-3|9780321751041", "0321751044|9780321751042"),
            ("mac", "00:11:22:33:44:55|0011.2233.4455", "001122334455|00:11"),
            ("rgbcolor", "rgb(1, 2,255)", "rgb(256,0,0)|rgb(1,2)"),
            ("ssn", "111-11-1111", "111111111"),
            ("uri", "/a|a:b|*|http://u@[::1]:80/b c?%", "|a|/%zz|http://a b/|http://a:b"),
            ("uuid4", "00000000-0000-4000-A000-000000000000", "a|00000000000030008000000000000000"),
        ] {
            let check = find(name).unwrap();
            valid.split('|').for_each(|text| assert!(check(text), "{name}: {text}"));
            invalid.split('|').for_each(|text| assert!(!check(text), "{name}: {text}"));
        }
    }
}
