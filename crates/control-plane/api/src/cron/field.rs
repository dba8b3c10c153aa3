//! Parses one cron field (wildcards, numbers, names, ranges and steps) into a bit set
//! (spec/jobs.md 7.2).

use super::ScheduleError;

/// The bounds and value names of a cron field.
pub(super) struct Field {
    low: u64,
    high: u64,
    /// Names of consecutive values, starting at `low`.
    names: &'static [&'static str],
}

pub(super) const MINUTES: Field = Field { low: 0, high: 59, names: &[] };
pub(super) const HOURS: Field = Field { low: 0, high: 23, names: &[] };
pub(super) const DAYS_OF_MONTH: Field = Field { low: 1, high: 31, names: &[] };
pub(super) const MONTHS: Field = Field {
    low: 1,
    high: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
pub(super) const DAYS_OF_WEEK: Field =
    Field { low: 0, high: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

/// In a crontab, 7 is Sunday too.
pub(super) const CRONTAB_DAYS_OF_WEEK: Field = Field { high: 7, ..DAYS_OF_WEEK };

/// The values that a field matches.
#[derive(Debug, Default)]
pub(super) struct FieldMatches {
    pub bits: u64,
    /// True if the list contains a wildcard with a step of 1.
    pub has_wildcard: bool,
}

fn field_error(message: impl Into<String>, item: &str) -> ScheduleError {
    ScheduleError::Field { message: message.into(), item: item.to_owned() }
}

impl Field {
    /// Parses a comma-separated list of wildcards, values and ranges.
    ///
    /// # Errors
    ///
    /// Fails if the list is empty or an item is malformed or out of range.
    pub fn parse(&self, text: &str) -> Result<FieldMatches, ScheduleError> {
        let mut matches = FieldMatches::default();
        // Skip empty items as upstream does. Real schedules contain "1,,2" and "1,".
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let (bits, has_wildcard) = self.parse_item(item)?;
            matches.bits |= bits;
            matches.has_wildcard |= has_wildcard;
        }
        if matches.bits == 0 {
            return Err(field_error("no value", text));
        }
        Ok(matches)
    }

    /// Parses one list item. Errors are checked in upstream's order.
    fn parse_item(&self, item: &str) -> Result<(u64, bool), ScheduleError> {
        let parts: Vec<&str> = item.split('/').collect();
        let star = parts[0] == "*" || parts[0] == "?";
        let (first, last) = if star {
            (self.low, self.high)
        } else {
            self.parse_range(parts[0], parts.len() > 1, item)?
        };
        let step = match parts[..] {
            [_] => 1,
            [_, step] => parse_number(step)?,
            _ => return Err(field_error("too many slashes", item)),
        };
        if first < self.low {
            return Err(field_error(
                format!("beginning of range ({first}) below minimum ({})", self.low),
                item,
            ));
        }
        if last > self.high {
            return Err(field_error(
                format!("end of range ({last}) above maximum ({})", self.high),
                item,
            ));
        }
        if first > last {
            return Err(field_error(
                format!("beginning of range ({first}) beyond end of range ({last})"),
                item,
            ));
        }
        if step == 0 {
            return Err(field_error("step of range should be a positive number", item));
        }
        let stride = usize::try_from(step).unwrap_or(usize::MAX);
        let bits = (first..=last).step_by(stride).fold(0, |bits, value| bits | 1 << value);
        Ok((bits, star && step == 1))
    }

    /// Parses `N` or `A-B`. With a step, `N` means from `N` to the maximum.
    fn parse_range(
        &self,
        range: &str,
        stepped: bool,
        item: &str,
    ) -> Result<(u64, u64), ScheduleError> {
        let ends: Vec<&str> = range.split('-').collect();
        let first = self.parse_value(ends[0])?;
        match ends[..] {
            [_] if stepped => Ok((first, self.high)),
            [_] => Ok((first, first)),
            [_, last] => Ok((first, self.parse_value(last)?)),
            _ => Err(field_error("too many hyphens", item)),
        }
    }

    fn parse_value(&self, text: &str) -> Result<u64, ScheduleError> {
        match self.names.iter().position(|name| name.eq_ignore_ascii_case(text)) {
            Some(index) => Ok(self.low + index as u64),
            None => parse_number(text),
        }
    }
}

/// Parses a number, reproducing the errors of Go's `strconv.Atoi`.
fn parse_number(text: &str) -> Result<u64, ScheduleError> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let parse_error = |reason: &str| {
        field_error(
            format!("failed to parse int from {text}"),
            &format!("strconv.Atoi: parsing {text:?}: {reason}"),
        )
    };
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(parse_error("invalid syntax"));
    }
    match text.parse::<i64>() {
        Ok(number) => u64::try_from(number)
            .map_err(|_| field_error(format!("negative number ({number}) not allowed"), text)),
        Err(_) => Err(parse_error("value out of range")),
    }
}
