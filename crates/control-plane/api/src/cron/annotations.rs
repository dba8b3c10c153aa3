//! CronJob annotations that piecework adds to the Kubernetes API (spec/jobs.md 7.2, 7.4).

/// When the schedule was last edited, in RFC 3339. No run starts for this time or an earlier one.
pub const SCHEDULE_CHANGED_AT: &str = "piecework.dev/schedule-changed-at";

/// The schedule that the controller last saw, for API servers that do not record edits.
pub const OBSERVED_SCHEDULE: &str = "piecework.dev/observed-schedule";

/// Selects the [`DaylightSaving`] policy of a CronJob.
pub const DAYLIGHT_SAVING: &str = "piecework.dev/daylight-saving";

/// How a schedule with fixed hours treats local times that a clock change skips or repeats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DaylightSaving {
    /// A skipped time does not run and a repeated time runs twice, as in Kubernetes.
    #[default]
    WallClock,
    /// A skipped time runs when the clock changes, and a repeated time runs only the first time.
    OnceADay,
}

impl DaylightSaving {
    /// The valid values of the annotation.
    pub const VALUES: [&str; 2] = ["once-a-day", "wall-clock"];

    /// Parses the annotation. Returns the default if it is absent and `None` if it is invalid.
    pub fn parse(value: Option<&str>) -> Option<Self> {
        match value {
            None | Some("wall-clock") => Some(Self::WallClock),
            Some("once-a-day") => Some(Self::OnceADay),
            Some(_) => None,
        }
    }
}
