//! The one syntax for durations in options: Go's, which may start with a number of days.

use std::time::Duration;

use piecework_api::{InvalidValue, duration};

/// Parses a duration such as `30s`, `1h30m` or `2d`.
///
/// # Errors
///
/// Fails if the value is malformed or negative.
pub fn parse_duration(text: &str) -> Result<Duration, InvalidValue> {
    let parse_go = |text: &str| Duration::try_from(duration::parse(text)?).ok();
    let parse = || match text.split_once('d') {
        None => parse_go(text),
        Some((days, _)) if days.contains(char::is_alphabetic) => None,
        Some((days, rest)) => {
            let rest = if rest.is_empty() { Duration::ZERO } else { parse_go(rest)? };
            parse_go(&format!("{days}h"))?.checked_mul(24)?.checked_add(rest)
        }
    };
    parse().ok_or_else(|| InvalidValue::new("expected a duration such as 30s, 1h30m or 2d"))
}

/// Like [`parse_duration`], but also refuses zero.
///
/// # Errors
///
/// Fails unless the value is a positive duration.
pub fn parse_positive(text: &str) -> Result<Duration, InvalidValue> {
    Some(parse_duration(text)?)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| InvalidValue::new("must be greater than zero"))
}

/// Respells a duration for an annotation, which has no days, as in Kubernetes.
///
/// # Errors
///
/// Returns the error of [`parse_duration`].
pub fn convert_days(text: &str) -> Result<String, InvalidValue> {
    let seconds = parse_duration(text)?.as_secs_f64();
    Ok(match text.contains('d') {
        false => text.to_owned(),
        true if seconds % 3600.0 == 0.0 => format!("{}h", seconds / 3600.0),
        true => format!("{seconds}s"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_syntax_and_days() {
        for (text, expected) in [
            ("0", 0),
            ("300ms", 300),
            ("1.5s", 1500),
            ("1h30m", 5_400_000),
            ("2d", 172_800_000),
            ("1d12h", 129_600_000),
            ("1.5d", 129_600_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(expected)), "{text}");
        }
    }

    #[test]
    fn refuses_malformed_negative_and_huge_values() {
        let huge = ["99999999999999999999s", "18446744073709551615h", "999999999999999d"];
        for text in ["", "5", "1w", "-5s", "d", "-1d", "1d-1h", "1h2d"].into_iter().chain(huge) {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert!(parse_positive("0d").is_err());
    }

    #[test]
    fn annotations_get_no_days() {
        for (text, expected) in [("90m", "90m"), ("2d", "48h"), ("1d1s", "86401s")] {
            assert_eq!(convert_days(text), Ok(expected.to_owned()));
        }
    }
}
