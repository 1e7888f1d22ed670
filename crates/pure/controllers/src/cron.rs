//! Computes when a schedule ticks: a cron expression in an IANA time zone. The time zone data is
//! compiled in, so the result does not depend on the machine.
//!
//! `croner` finds the local times that match the expression. This module maps them to instants,
//! with the rules of Vixie cron for clock changes:
//!
//! - An expression with one time of day ticks once a day. If the clock skips that time, it ticks at
//!   the clock change. If the clock repeats that time, it ticks the first time only.
//! - An expression with several times follows the wall clock. It has no ticks in a skipped hour and
//!   ticks in both passes of a repeated hour.

use chrono::{DateTime, Duration, LocalResult, NaiveDateTime, Offset, TimeZone, Utc};
use chrono_tz::{TZ_VARIANTS, Tz};
use croner::JobType;
use croner::parser::{CronParser, Seconds, Year};

/// Upper bound for the size of a clock change, and for how far around one the search looks.
const CLOCK_CHANGE_MAX: Duration = Duration::hours(25);
/// Maximum number of local times that one search near a clock change examines.
const CANDIDATES_MAX: usize = 16 * 1_024;

/// An invalid cron expression or time zone. The text is one line. Retrying does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    /// The expression cannot be parsed.
    #[error("cron: \"{line}\" is no cron line (minute hour day month weekday): {cause}")]
    Line {
        /// The expression as given.
        line: String,
        /// The parser's message.
        cause: String,
    },
    /// The expression is valid but matches no date, such as February 31.
    #[error("cron: \"{0}\" never comes")]
    Never(String),
    #[error("time_zone: \"{0}\" is no IANA time zone (such as Europe/Vienna or UTC)")]
    Zone(String),
}

/// A cron expression in a time zone.
#[derive(Clone, Debug)]
pub struct Cron {
    pattern: croner::Cron,
    zone: Tz,
    /// The expression has a single time of day.
    has_fixed_time: bool,
}

impl Cron {
    /// Parses a cron expression and the name of a time zone ("" is UTC). Fails if the expression
    /// has no tick after `after_ms` (Unix milliseconds).
    pub fn parse(line: &str, zone: &str, after_ms: u64) -> Result<Self, CronError> {
        let zone = match zone {
            "" => Tz::UTC,
            name => find_zone(name).ok_or_else(|| CronError::Zone(name.to_owned()))?,
        };
        let wrong = |cause: String| CronError::Line { line: line.to_owned(), cause };
        let fields = if line.trim().eq_ignore_ascii_case("@midnight") { "@daily" } else { line };
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .dom_and_dow(needs_both_days(fields))
            .build();
        let pattern = parser.parse(fields).map_err(|cause| wrong(cause.to_string()))?;
        let has_fixed_time = pattern.determine_job_type() == JobType::FixedTime;
        let cron = Self { pattern, zone, has_fixed_time };
        match cron.next(after_ms) {
            Some(_) => Ok(cron),
            None => Err(CronError::Never(line.to_owned())),
        }
    }

    /// Returns the first tick after `after_ms`, both in Unix milliseconds. Returns `None` if there
    /// is none within the calendar's range.
    pub fn next(&self, after_ms: u64) -> Option<u64> {
        // Whole seconds only: `croner` would carry the milliseconds into its result.
        let after = DateTime::from_timestamp(i64::try_from(after_ms / 1_000).ok()?, 0)?;
        let local = after.with_timezone(&self.zone).naive_local();
        let first = self.next_local(local)?;
        let plain = self
            .zone
            .from_local_datetime(&first)
            .single()
            .filter(|_| self.has_constant_offset(local) && self.has_constant_offset(first));
        let next = match plain {
            Some(instant) => instant.with_timezone(&Utc),
            None => self.next_near_clock_change(after, local)?,
        };
        u64::try_from(next.timestamp_millis()).ok()
    }

    /// Returns the next matching local time, ignoring clock changes.
    fn next_local(&self, local: NaiveDateTime) -> Option<NaiveDateTime> {
        self.pattern
            .find_next_occurrence(&local.and_utc(), false)
            .ok()
            .map(|found| found.naive_utc())
    }

    /// Returns whether the UTC offset is the same on both sides of this local time, so that no
    /// clock change is near.
    fn has_constant_offset(&self, local: NaiveDateTime) -> bool {
        let offset =
            |at: NaiveDateTime| self.zone.offset_from_utc_datetime(&at).fix().local_minus_utc();
        match (
            local.checked_sub_signed(CLOCK_CHANGE_MAX),
            local.checked_add_signed(CLOCK_CHANGE_MAX),
        ) {
            (Some(before), Some(behind)) => offset(before) == offset(behind),
            (None, _) | (_, None) => false,
        }
    }

    /// Near a clock change, the order of local times differs from the order of instants. This
    /// function examines every candidate and returns the earliest instant after `after`.
    fn next_near_clock_change(
        &self,
        after: DateTime<Utc>,
        local: NaiveDateTime,
    ) -> Option<DateTime<Utc>> {
        let mut at = local.checked_sub_signed(CLOCK_CHANGE_MAX)?;
        let mut best: Option<(DateTime<Utc>, NaiveDateTime)> = None;
        for _ in 0..CANDIDATES_MAX {
            at = self.next_local(at)?;
            if best.is_some_and(|(_, found)| at > found + CLOCK_CHANGE_MAX) {
                break;
            }
            for instant in
                self.instants(at).into_iter().flatten().filter(|instant| *instant > after)
            {
                if best.is_none_or(|(found, _)| instant < found) {
                    best = Some((instant, at));
                }
            }
        }
        best.map(|(instant, _)| instant)
    }

    /// Returns the instants at which the clock shows `local`, reduced to those that count as ticks.
    fn instants(&self, local: NaiveDateTime) -> [Option<DateTime<Utc>>; 2] {
        let utc = |instant: DateTime<Tz>| instant.with_timezone(&Utc);
        match self.zone.from_local_datetime(&local) {
            LocalResult::Single(instant) => [Some(utc(instant)), None],
            LocalResult::Ambiguous(first, second) => {
                [Some(utc(first)), (!self.has_fixed_time).then(|| utc(second))]
            }
            LocalResult::None if self.has_fixed_time => [self.end_of_gap(local), None],
            LocalResult::None => [None, None],
        }
    }

    /// Returns the instant of the clock change that skips `local`.
    fn end_of_gap(&self, local: NaiveDateTime) -> Option<DateTime<Utc>> {
        // With the offset from before the change, `local` maps to an instant at or after the
        // change.
        let before = local.checked_sub_signed(CLOCK_CHANGE_MAX)?;
        let offset = i64::from(self.zone.offset_from_utc_datetime(&before).fix().local_minus_utc());
        let mut late = local.and_utc().timestamp().checked_sub(offset)?;
        let mut early = late.checked_sub(CLOCK_CHANGE_MAX.num_seconds())?;
        let offset_at = |seconds: i64| {
            let instant = DateTime::from_timestamp(seconds, 0)?;
            Some(i64::from(
                self.zone.offset_from_utc_datetime(&instant.naive_utc()).fix().local_minus_utc(),
            ))
        };
        while late - early > 1 {
            let middle = early + (late - early) / 2;
            if offset_at(middle)? == offset {
                early = middle;
            } else {
                late = middle;
            }
        }
        DateTime::from_timestamp(late, 0)
    }
}

fn find_zone(name: &str) -> Option<Tz> {
    TZ_VARIANTS.iter().copied().find(|zone| zone.name().eq_ignore_ascii_case(name.trim()))
}

/// In Vixie cron, the day of the month or the weekday must match. If one of these fields begins
/// with `*`, both must.
fn needs_both_days(line: &str) -> bool {
    let starts_with_star =
        |at| line.split_whitespace().nth(at).is_some_and(|it| it.starts_with('*'));
    starts_with_star(2) || starts_with_star(4)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(text: &str) -> u64 {
        DateTime::parse_from_rfc3339(text).expect("a valid RFC 3339 time").timestamp_millis() as u64
    }

    /// Returns the first `count` ticks after `after`, in UTC.
    fn ticks(line: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let cron = Cron::parse(line, zone, ms(after)).expect("a valid expression");
        let mut at = ms(after);
        (0..count)
            .map(|_| {
                at = cron.next(at).expect("there is a next tick");
                let instant = DateTime::from_timestamp_millis(at as i64).expect("in range");
                instant.format("%m-%d %H:%M").to_string()
            })
            .collect()
    }

    #[test]
    fn plain_lines_tick_in_their_zone() {
        let begin = "2026-05-01T10:00:30Z";
        assert_eq!(
            ticks("*/20 * * * *", "", begin, 3),
            ["05-01 10:20", "05-01 10:40", "05-01 11:00"]
        );
        assert_eq!(ticks("30 9 * * *", "Europe/Vienna", begin, 2), ["05-02 07:30", "05-03 07:30"]);
        assert_eq!(ticks("0 0 1 * *", "Asia/Kolkata", begin, 1), ["05-31 18:30"]);
        assert_eq!(ticks("@daily", "UTC", begin, 1), ["05-02 00:00"]);
        assert_eq!(ticks("0 12 * * mon-fri", "UTC", "2026-05-01T12:00:00Z", 1), ["05-04 12:00"]);
    }

    #[test]
    fn a_fixed_time_in_a_skipped_hour_ticks_once_at_the_change() {
        // Vienna: 2026-03-29 02:00 becomes 03:00, at 01:00 UTC.
        let got = ticks("30 2 * * *", "Europe/Vienna", "2026-03-27T12:00:00Z", 3);
        assert_eq!(got, ["03-28 01:30", "03-29 01:00", "03-30 00:30"]);
    }

    #[test]
    fn a_wildcard_skips_the_skipped_hour() {
        let got = ticks("*/30 * * * *", "Europe/Vienna", "2026-03-29T00:10:00Z", 4);
        assert_eq!(got, ["03-29 00:30", "03-29 01:00", "03-29 01:30", "03-29 02:00"]);
    }

    #[test]
    fn a_fixed_time_in_a_repeated_hour_ticks_the_first_time_only() {
        // Vienna: 2026-10-25 03:00 becomes 02:00, at 01:00 UTC; 02:30 is at 00:30 and at 01:30.
        let got = ticks("30 2 * * *", "Europe/Vienna", "2026-10-24T12:00:00Z", 2);
        assert_eq!(got, ["10-25 00:30", "10-26 01:30"]);
    }

    #[test]
    fn a_wildcard_ticks_in_both_repeated_hours() {
        let got = ticks("*/30 * * * *", "Europe/Vienna", "2026-10-24T23:40:00Z", 6);
        assert_eq!(
            got,
            [
                "10-25 00:00",
                "10-25 00:30",
                "10-25 01:00",
                "10-25 01:30",
                "10-25 02:00",
                "10-25 02:30"
            ]
        );
    }

    #[test]
    fn clock_changes_of_other_sizes_and_places() {
        // Lord Howe Island changes by half an hour: 2026-10-04 02:00 becomes 02:30, at 15:30 UTC on
        // the day before.
        let got = ticks("15 2 * * *", "Australia/Lord_Howe", "2026-10-02T00:00:00Z", 3);
        assert_eq!(got, ["10-02 15:45", "10-03 15:30", "10-04 15:15"]);
        // Samoa skipped 2011-12-30 entirely.
        let got = ticks("0 12 * * *", "Pacific/Apia", "2011-12-29T00:00:00Z", 3);
        assert_eq!(got, ["12-29 22:00", "12-30 10:00", "12-30 22:00"]);
    }

    #[test]
    fn ticks_rise_through_all_changes_of_a_year_whatever_the_line() {
        for zone in
            ["Europe/Vienna", "America/New_York", "Australia/Lord_Howe", "Africa/Casablanca", "UTC"]
        {
            for line in
                ["*/15 * * * *", "30 2 * * *", "0 */3 * * *", "5 1,2,3 * * *", "* 2 * * sun"]
            {
                let cron = Cron::parse(line, zone, ms("2026-01-01T00:00:00Z"))
                    .expect("a valid expression");
                let mut at = ms("2026-01-01T00:00:00Z");
                while at < ms("2027-01-01T00:00:00Z") {
                    let next = cron.next(at).expect("there is a next tick");
                    assert!(next > at, "{line} in {zone} goes back from {at} to {next}");
                    // The result must be the same for every start between the two ticks.
                    for between in [at + 1, at + (next - at) / 2 + 1, next - 1] {
                        assert_eq!(
                            cron.next(between),
                            Some(next),
                            "{line} in {zone} after {between}"
                        );
                    }
                    at = next;
                }
            }
        }
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let wrong = |line: &str, zone: &str| {
            Cron::parse(line, zone, ms("2026-01-01T00:00:00Z")).expect_err(line).to_string()
        };
        for line in ["", "soon", "* * * *", "61 * * * *", "* * * * * *", "0 25 * * *"] {
            assert!(wrong(line, "").starts_with("cron: "), "{line}");
        }
        assert_eq!(wrong("0 0 31 2 *", ""), "cron: \"0 0 31 2 *\" never comes");
        assert!(wrong("* * * * *", "Europe/Wien").contains("Europe/Wien"));
    }

    #[test]
    fn days_and_names_are_those_of_vixie_cron() {
        // A Friday.
        let begin = "2026-05-01T12:00:00Z";
        assert_eq!(ticks("0 0 */2 * 1", "", begin, 2), ["05-11 00:00", "05-25 00:00"]);
        assert_eq!(ticks("0 0 3 * 1", "", begin, 2), ["05-03 00:00", "05-04 00:00"]);
        assert_eq!(ticks("@midnight", "utc", begin, 1), ["05-02 00:00"]);
        assert_eq!(ticks("@daily", "europe/vienna", begin, 1), ["05-01 22:00"]);
    }
}
