//! Formats durations like Go does in upstream's messages: `523ms`, `1.5s`, `1m20s`, `5m0s`.

/// Formats a duration given in milliseconds.
pub fn format_millis(millis: i64) -> String {
    match millis {
        0 => "0s".to_owned(),
        1..1000 => format!("{millis}ms"),
        _ => {
            let minutes = millis / 60_000;
            let rest = millis % 60_000;
            let fraction = format!(".{:03}", rest % 1000);
            let seconds =
                format!("{}{}s", rest / 1000, fraction.trim_end_matches('0').trim_end_matches('.'));
            match (minutes / 60, minutes % 60) {
                (0, 0) => seconds,
                (0, minutes) => format!("{minutes}m{seconds}"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_like_go() {
        let cases = [
            (0, "0s"),
            (7, "7ms"),
            (1000, "1s"),
            (1234, "1.234s"),
            (1500, "1.5s"),
            (10_000, "10s"),
            (80_000, "1m20s"),
            (300_000, "5m0s"),
            (3_600_050, "1h0m0.05s"),
        ];
        for (millis, expected) in cases {
            assert_eq!(format_millis(millis), expected);
        }
    }
}
