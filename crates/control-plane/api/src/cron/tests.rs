//! Tests for schedule and time zone parsing.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

fn bits(values: impl IntoIterator<Item = u32>) -> u64 {
    values.into_iter().fold(0, |bits, value| bits | 1 << value)
}

fn schedule_fields(text: &str) -> Fields {
    match parse(text).unwrap().pattern {
        Pattern::Fields(fields) => fields,
        every => panic!("{text}: {every:?}"),
    }
}

#[test]
fn parses_fields() {
    type Read = fn(&Fields) -> u64;
    let rows: &[(&str, Read, Vec<u32>)] = &[
        ("* * * * *", |f| f.minutes, (0..60).collect()),
        ("5 * * * *", |f| f.minutes, vec![5]),
        ("05 * * * *", |f| f.minutes, vec![5]),
        ("1,2,40 * * * *", |f| f.minutes, vec![1, 2, 40]),
        ("1,,2, * * * *", |f| f.minutes, vec![1, 2]),
        ("*/15 * * * *", |f| f.minutes, vec![0, 15, 30, 45]),
        ("?/20 * * * *", |f| f.minutes, vec![0, 20, 40]),
        ("7/20 * * * *", |f| f.minutes, vec![7, 27, 47]),
        ("10-20/5 * * * *", |f| f.minutes, vec![10, 15, 20]),
        ("10-19/5,58-59 * * * *", |f| f.minutes, vec![10, 15, 58, 59]),
        ("30/100 * * * *", |f| f.minutes, vec![30]),
        ("0 9-17 * * *", |f| f.hours, (9..=17).collect()),
        ("0 23 * * *", |f| f.hours, vec![23]),
        ("0 0 31 * *", |f| f.days_of_month, vec![31]),
        ("0 0 ? * *", |f| f.days_of_month, (1..32).collect()),
        ("0 0 1 JAN-mar *", |f| f.months, vec![1, 2, 3]),
        ("0 0 1 dec *", |f| f.months, vec![12]),
        ("0 0 * * Sun", |f| f.days_of_week, vec![0]),
        ("0 0 * * MON-FRI", |f| f.days_of_week, vec![1, 2, 3, 4, 5]),
        ("0 0 * * MON-6/2", |f| f.days_of_week, vec![1, 3, 5]),
        ("0 0 * * fri/1", |f| f.days_of_week, vec![5, 6]),
        (" 3  4\t* * * ", |f| f.minutes, vec![3]),
    ];
    for (text, field, expected) in rows {
        assert_eq!(field(&schedule_fields(text)), bits(expected.iter().copied()), "{text}");
    }
}

#[test]
fn matches_either_day_field_unless_one_is_wildcard() {
    for (text, any) in [
        ("0 0 13 * 5", false),
        ("0 0 13 * *", true),
        ("0 0 13 * ?", true),
        ("0 0 * * 5", true),
        ("0 0 */1 * 5", true),
        ("0 0 */2 * 5", false),
        ("0 0 1,* * 5", true),
        ("0 0 1-31 * 5", false),
    ] {
        assert_eq!(schedule_fields(text).any_day, any, "{text}");
    }
    let either = schedule_fields("0 0 13 * 5");
    for (day, weekday, matches) in [(13, 1, true), (12, 5, true), (13, 5, true), (12, 1, false)] {
        assert_eq!(either.day_matches(day, weekday), matches, "{day} {weekday}");
    }
    assert!(
        !schedule_fields("0 0 13 * *").day_matches(12, 5)
            && schedule_fields("0 0 13 * *").day_matches(13, 2)
    );
}

#[test]
fn macros_and_intervals() {
    for (text, equivalent) in [
        ("@yearly", "0 0 1 1 *"),
        ("@annually", "0 0 1 1 *"),
        ("@monthly", "0 0 1 * *"),
        ("@weekly", "0 0 * * 0"),
        ("@daily", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        ("@hourly", "0 * * * *"),
    ] {
        assert_eq!(parse(text).unwrap(), parse(equivalent).unwrap(), "{text}");
    }
    for (text, seconds) in [
        ("@every 5s", 5),
        ("@every 1h30m", 5400),
        ("@every 1.5h", 5400),
        ("@every .5m", 30),
        ("@every 1h0m0.5s", 3600),
        ("@every 1m999ms", 60),
        ("@every +90s", 90),
        ("@every 100\u{b5}s", 1),
        ("@every 1ms", 1),
        ("@every 0", 1),
        ("@every -5s", 1),
        ("@every 2562047h", 9_223_369_200),
    ] {
        assert_eq!(parse(text).unwrap().pattern, Pattern::Every(seconds), "{text}");
    }
}

#[test]
fn rejects_invalid_schedules() {
    let number_error = |text: &str| {
        format!("failed to parse int from {text}: strconv.Atoi: parsing \"{text}\": invalid syntax")
    };
    let duration_error = |text: &str| {
        format!("failed to parse duration @every {text}: time: invalid duration \"{text}\"")
    };
    for (text, expected) in [
        ("", "empty spec string"),
        (" ", "expected exactly 5 fields, found 0: []"),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        ("0 0 0 * * *", "expected exactly 5 fields, found 6: [0 0 0 * * *]"),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("0-60 * * * *", "end of range (60) above maximum (59): 0-60"),
        ("* 24 * * *", "end of range (24) above maximum (23): 24"),
        ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
        ("* * 32 * *", "end of range (32) above maximum (31): 32"),
        ("* * * 0 *", "beginning of range (0) below minimum (1): 0"),
        ("* * * 13 *", "end of range (13) above maximum (12): 13"),
        ("* * * * 7", "end of range (7) above maximum (6): 7"),
        ("* * * * sun-7", "end of range (7) above maximum (6): sun-7"),
        ("20-10 * * * *", "beginning of range (20) beyond end of range (10): 20-10"),
        ("70/5 * * * *", "beginning of range (70) beyond end of range (59): 70/5"),
        ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
        ("1/2/3 * * * *", "too many slashes: 1/2/3"),
        ("*/0 * * * *", "step of range should be a positive number: */0"),
        ("*/x * * * *", &number_error("x")),
        ("*/-5 * * * *", "negative number (-5) not allowed: -5"),
        ("-1 * * * *", &number_error("")),
        ("*-5 * * * *", &number_error("*")),
        (", * * * *", "no value: ,"),
        ("a * * * *", &number_error("a")),
        (
            "99999999999999999999 * * * *",
            "failed to parse int from 99999999999999999999: strconv.Atoi: parsing \
             \"99999999999999999999\": value out of range",
        ),
        ("0 0 L * *", &number_error("L")),
        ("0 0 15W * *", &number_error("15W")),
        ("0 0 * * 5#3", &number_error("5#3")),
        ("0 0 * * 5L", &number_error("5L")),
        ("0 0 * January *", &number_error("January")),
        ("0 0 mon * *", &number_error("mon")),
        ("@Daily", "unrecognized descriptor: @Daily"),
        ("@daily ", "unrecognized descriptor: @daily "),
        ("@reboot", "unrecognized descriptor: @reboot"),
        ("@every", "unrecognized descriptor: @every"),
        ("@every ", &duration_error("")),
        ("@every 5", "failed to parse duration @every 5: time: missing unit in duration \"5\""),
        (
            "@every 5d",
            "failed to parse duration @every 5d: time: unknown unit \"d\" in duration \"5d\"",
        ),
        (
            "@every 5 s",
            "failed to parse duration @every 5 s: time: unknown unit \" s\" in duration \"5 s\"",
        ),
        ("@every s", &duration_error("s")),
        ("@every .s", &duration_error(".s")),
        (
            "@every 1h-5m",
            "failed to parse duration @every 1h-5m: time: unknown unit \"h-\" in duration \
             \"1h-5m\"",
        ),
        ("@every 2562048h", &duration_error("2562048h")),
        (
            "TZ=Europe/Paris",
            "invalid schedule format: runtime error: slice bounds out of range [:-1]",
        ),
        ("TZ=Nowhere 0 0 * * *", "provided bad location Nowhere: unknown time zone Nowhere"),
        ("CRON_TZ=Europe/Paris 0 0 * *", "expected exactly 5 fields, found 4: [0 0 * *]"),
    ] {
        assert_eq!(parse(text).unwrap_err().to_string(), expected, "{text:?}");
    }
}

#[test]
fn parses_time_zone_prefix() {
    for text in ["TZ=Europe/Paris 0 5 * * *", "CRON_TZ=Europe/Paris   0 5 * * *"] {
        let schedule = parse(text).unwrap();
        assert_eq!(
            (schedule.zone.as_deref(), schedule.pattern),
            (Some("Europe/Paris"), parse("0 5 * * *").unwrap().pattern)
        );
        assert!(mentions_zone(text));
    }
    assert_eq!(parse("TZ=UTC @every 2m").unwrap().pattern, Pattern::Every(120));
    assert!(!mentions_zone("0 5 * * *"));
}

#[test]
fn zones() {
    for name in [
        "UTC",
        "Etc/UTC",
        "Europe/Paris",
        "America/Argentina/ComodRivadavia",
        "Etc/GMT+5",
        "Etc/GMT-14",
        "GMT",
        "EST5EDT",
        "Asia/Kathmandu",
    ] {
        assert_eq!(validate_zone(name), Vec::<String>::new(), "{name}");
        assert_eq!(find_zone(name).unwrap().iana_name(), Some(name));
    }
    let explicit =
        "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
    assert_eq!(validate_zone(""), ["timeZone must be nil or non-empty string"]);
    assert_eq!(validate_zone("Local"), [explicit]);
    assert_eq!(validate_zone("LOCAL"), [explicit, "unknown time zone LOCAL"]);
    for name in [
        "../etc/passwd",
        ".",
        "a/./b",
        "-5",
        "a//b",
        "Europe/",
        "a b",
        "+02:00",
        "abcdefghijklmno",
        "\u{e9}",
    ]
    .into_iter()
    .chain(["Europe/Atlantis", "europe/paris", "Utc", "Etc", "Zulu1"])
    {
        assert_eq!(validate_zone(name), [format!("unknown time zone {name}")]);
    }
}

proptest! {
    #[test]
    fn arbitrary_text_never_panics(
        text in ".*",
        fields in "[-0-9*?/,a-zA-Z ]{0,40}",
        duration in "@every [-+0-9.a-zµ]{0,24}"
    ) {
        for text in [&text, &fields, &duration] {
            let _ = parse(text);
            let _ = validate_zone(text);
        }
    }

    #[test]
    fn durations_in_whole_units_are_exact(
        hours in 0_i64..1000,
        minutes in 0_i64..1000,
        seconds in 1_i64..1000
    ) {
        let text = format!("@every {hours}h{minutes}m{seconds}s");
        prop_assert_eq!(
            parse(&text).unwrap().pattern,
            Pattern::Every(hours * 3600 + minutes * 60 + seconds)
        );
    }
}
