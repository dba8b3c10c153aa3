//! Translates the time fields of crontab(5) into the schedule of a CronJob.

use super::{
    Pattern, ScheduleError,
    field::{CRONTAB_DAYS_OF_WEEK, DAYS_OF_WEEK},
    mentions_zone, parse_pattern,
};

/// Why no CronJob runs at the times of a crontab entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CrontabError {
    #[error("{0}; write minute, hour, day, month and weekday, as in '0 3 * * *', or @daily")]
    Invalid(#[from] ScheduleError),
    #[error("@reboot is not a time; start that command with a systemd unit, or keep it in cron")]
    Reboot,
    #[error("it names a time zone; set the variable TZ for this command instead")]
    Zone,
    #[error(
        "cron would combine its day and weekday differently, because of a * among them; write \
         ranges such as 1-31/2 to run when either matches, or a plain * for the weekday and test \
         `date +%u` in the command"
    )]
    DayRule,
}

/// Returns a `spec.schedule` for the same times, and its meaning.
///
/// # Errors
///
/// Fails if `text` is invalid, or if a CronJob cannot express it.
pub fn translate(text: &str) -> Result<(String, Pattern), CrontabError> {
    let mut fields = Vec::from_iter(text.split_whitespace().map(str::to_owned));
    if fields == ["@reboot"] {
        return Err(CrontabError::Reboot);
    } else if mentions_zone(text) {
        return Err(CrontabError::Zone);
    }
    let mut needs_both_days = None;
    if let [_, _, day, _, weekday] = &mut fields[..] {
        // cron looks only at the first character, so `*/2` counts as unrestricted.
        needs_both_days = Some(day.starts_with(['*', '?']) || weekday.starts_with(['*', '?']));
        let items = weekday.split(',').map(|item| list_weekdays(item).unwrap_or(item.to_owned()));
        *weekday = Vec::from_iter(items).join(",");
    }
    let schedule = fields.join(" ");
    match parse_pattern(&schedule)? {
        Pattern::Fields(parsed) if needs_both_days == Some(!parsed.any_day) => {
            Err(CrontabError::DayRule)
        }
        pattern => Ok((schedule, pattern)),
    }
}

/// Spells out a list item that only cron accepts, because it ends the week with Sunday.
fn list_weekdays(item: &str) -> Option<String> {
    DAYS_OF_WEEK.parse(item).err()?;
    let item = item.to_ascii_lowercase().replace("-sun", "-7");
    let bits = CRONTAB_DAYS_OF_WEEK.parse(&item).ok()?.bits;
    let days = (0..=7).filter(|day| bits >> day & 1 == 1);
    Some(Vec::from_iter(days.map(|day| (day % 7).to_string())).join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sunday_can_end_the_week() {
        for (crontab, expected) in [
            ("0 3 * * 7", "0 3 * * 0"),
            ("10\t7  * * 2-7", "10 7 * * 2,3,4,5,6,0"),
            ("1 * * * Fri-Sun", "1 * * * 5,6,0"),
            ("0 0 1 * mon,3-7/2", "0 0 1 * mon,3,5,0"),
            ("0 0 * * sun-sun", "0 0 * * sun-sun"),
            ("*/5 * */2 * *", "*/5 * */2 * *"),
            (" @daily ", "@daily"),
        ] {
            assert_eq!(translate(crontab).map(|(text, _)| text).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn times_that_would_change_their_meaning_are_refused() {
        for crontab in ["0 0 */2 * mon", "0 0 1 * */2", "0 0 1,* * mon"] {
            assert_eq!(translate(crontab), Err(CrontabError::DayRule), "{crontab}");
        }
        assert_eq!(translate("@reboot"), Err(CrontabError::Reboot));
        assert_eq!(translate("CRON_TZ=UTC 0 3 * * *"), Err(CrontabError::Zone));
        for crontab in ["", "0 3 * *", "0 3 * * 8", "0 3 * * sat-mon", "0 3 * * * root"] {
            assert!(matches!(translate(crontab), Err(CrontabError::Invalid(_))), "{crontab}");
        }
    }
}
