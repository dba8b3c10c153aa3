//! Parses Go durations (`1h30m`, `1.5s`) and formats durations as kubectl does (spec/api.md 5),
//! using only integer arithmetic.

use jiff::SignedDuration;

const NANOSECONDS: i128 = 1_000_000_000;
/// Go's units, in nanoseconds.
const UNITS: &[(&str, i128)] = &[
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", NANOSECONDS),
    ("m", 60 * NANOSECONDS),
    ("h", 3600 * NANOSECONDS),
];
/// Further fractional digits are below one nanosecond in every unit.
const FRACTION_DIGITS: usize = 18;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;

/// Parses a Go duration, including values beyond Go's limit of 292 years.
pub fn parse(text: &str) -> Option<SignedDuration> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(SignedDuration::ZERO);
    }
    if rest.is_empty() {
        return None;
    }
    let mut total: i128 = 0;
    while !rest.is_empty() {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let size = UNITS.iter().find(|(name, _)| *name == &after[..end])?.1;
        total = total.checked_add(to_nanos(whole, fraction, size)?)?;
        rest = &after[end..];
    }
    SignedDuration::try_from_nanos_i128(sign * total)
}

/// Returns Go's error message for an invalid duration.
pub fn error_message(text: &str) -> String {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    loop {
        let (whole, after) = split_digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), split_digits);
        if whole.is_empty() && fraction.is_empty() {
            return format!("time: invalid duration {text:?}");
        }
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        match &after[..end] {
            "" => return format!("time: missing unit in duration {text:?}"),
            unit if UNITS.iter().all(|(name, _)| *name != unit) => {
                return format!("time: unknown unit {unit:?} in duration {text:?}");
            }
            _ => rest = &after[end..],
        }
    }
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

fn to_nanos(whole: &str, fraction: &str, size: i128) -> Option<i128> {
    let whole: i64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    let part: i128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
    let scale = 10_i128.pow(u32::try_from(fraction.len()).ok()?);
    Some(i128::from(whole) * size + part * size / scale)
}

/// Formats seconds as `65s`, `4m20s`, `3h` or `2d`. Values below -1 give `<invalid>`.
pub fn format_human(seconds: i64) -> String {
    match seconds {
        ..=-2 => "<invalid>".into(),
        -1 => "0s".into(),
        s if s < 2 * MINUTE => format!("{s}s"),
        s if s < 10 * MINUTE => format_two_units(s, MINUTE, "m", 1, "s"),
        s if s < 3 * HOUR => format!("{}m", s / MINUTE),
        s if s < 8 * HOUR => format_two_units(s, HOUR, "h", MINUTE, "m"),
        s if s < 48 * HOUR => format!("{}h", s / HOUR),
        s if s < 8 * DAY => format_two_units(s, DAY, "d", HOUR, "h"),
        s if s < 2 * YEAR => format!("{}d", s / DAY),
        s if s < 8 * YEAR => format_two_units(s, YEAR, "y", DAY, "d"),
        s => format!("{}y", s / YEAR),
    }
}

/// Formats two units, omitting the smaller if it is zero.
fn format_two_units(
    seconds: i64,
    big: i64,
    big_name: &str,
    small: i64,
    small_name: &str,
) -> String {
    match seconds % big / small {
        0 => format!("{}{big_name}", seconds / big),
        rest => format!("{}{big_name}{rest}{small_name}", seconds / big),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        for (text, nanoseconds) in [
            ("0", 0),
            ("-0", 0),
            ("0s", 0),
            ("1h30m", 5400 * NANOSECONDS),
            ("1.5h", 5400 * NANOSECONDS),
            (".5m", 30 * NANOSECONDS),
            ("1.s", NANOSECONDS),
            ("010s", 10 * NANOSECONDS),
            ("300ms", 300_000_000),
            ("5us", 5_000),
            ("5\u{b5}s", 5_000),
            ("5\u{3bc}s", 5_000),
            ("1.5ns", 1),
            ("0.1234567890123456789s", 123_456_789),
            ("+90s", 90 * NANOSECONDS),
            ("-1m0.5s", -60_500_000_000),
            ("2562047788015h", 2_562_047_788_015 * 3600 * NANOSECONDS),
        ] {
            assert_eq!(
                parse(text).map(|duration| duration.as_nanos()),
                Some(nanoseconds),
                "{text}"
            );
        }
        for text in [
            "",
            "-",
            "5",
            ".s",
            "5d",
            "5S",
            "5 s",
            " 5s",
            "1.2.3s",
            "1s2",
            "1h-5m",
            "--5s",
            "9223372036854775807h",
            "\u{663}s",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn formats_like_kubectl() {
        for (seconds, text) in [
            (-2, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (65, "65s"),
            (119, "119s"),
            (120, "2m"),
            (260, "4m20s"),
            (599, "9m59s"),
            (600, "10m"),
            (3 * HOUR - 1, "179m"),
            (3 * HOUR, "3h"),
            (3 * HOUR + 61, "3h1m"),
            (8 * HOUR - 1, "7h59m"),
            (8 * HOUR + 1800, "8h"),
            (48 * HOUR - 1, "47h"),
            (48 * HOUR, "2d"),
            (51 * HOUR, "2d3h"),
            (8 * DAY, "8d"),
            (730 * DAY - 1, "729d"),
            (730 * DAY, "2y"),
            (733 * DAY, "2y3d"),
            (8 * YEAR, "8y"),
            (20 * YEAR + 100 * DAY, "20y"),
        ] {
            assert_eq!(format_human(seconds), text, "{seconds}");
        }
    }

    #[test]
    fn errors_match_go() {
        for (text, expected) in [
            ("invalid", r#"invalid duration "invalid""#),
            (".s", r#"invalid duration ".s""#),
            ("5", r#"missing unit in duration "5""#),
            ("1m5", r#"missing unit in duration "1m5""#),
            ("5d", r#"unknown unit "d" in duration "5d""#),
            ("1h5 s", r#"unknown unit " s" in duration "1h5 s""#),
        ] {
            assert_eq!(error_message(text), format!("time: {expected}"));
        }
    }
}
