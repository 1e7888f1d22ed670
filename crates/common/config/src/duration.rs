//! Parses the durations of flags, settings and job files, such as `500ms`, `1.5s`, `10min`, `2h`,
//! `7d` or `12:00:00`. A number without a unit is in seconds.

use std::time::Duration;

use crate::InvalidValue;

/// Longest duration, in milliseconds. Sums of a time and a duration stay far below the range of
/// `u64`.
const MS_MAX: u128 = 1 << 53;

/// Reads a duration. Several may follow each other, as in `1h30m`, and each needs its unit.
pub fn parse(text: &str) -> Result<Duration, InvalidValue> {
    let trimmed = text.trim();
    let with_units = if is_number(trimmed) {
        Some(format!("{trimmed}s"))
    } else if trimmed.contains(':') {
        from_clock(trimmed)
    } else {
        // `M` and `mon` could be months, which have no fixed length.
        let mut units = trimmed.split(|letter: char| !letter.is_alphabetic());
        let has_months = units.any(|unit| unit == "M" || unit.to_lowercase().starts_with("mon"));
        (!has_months).then(|| trimmed.to_lowercase())
    };
    let is_in_range =
        |duration: &Duration| duration.is_zero() || (1..=MS_MAX).contains(&duration.as_millis());
    let duration = with_units.and_then(|text| humantime::parse_duration(&text).ok());
    let example = if trimmed.contains([':', 'h', 'H', 'd', 'D']) { "1h30m" } else { "90s" };
    duration.filter(is_in_range).ok_or_else(|| InvalidValue::new("duration", text, example))
}

/// Reads a duration after which data is deleted. It needs a unit, because a user who writes 365
/// means days.
pub fn parse_with_unit(text: &str) -> Result<Duration, InvalidValue> {
    if is_number(text.trim()) {
        return Err(InvalidValue::new("duration without a unit", text, "30d"));
    }
    parse(text)
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// Rewrites `HOURS:MM:SS` and `DAYS-HOURS:MM:SS`, as Slurm has them. `12:00` is refused: it has
/// minutes for Slurm, and hours for most people.
fn from_clock(text: &str) -> Option<String> {
    let (days, clock) = text.split_once('-').unwrap_or(("0", text));
    let [hours, minutes, seconds] = clock.split(':').collect::<Vec<_>>()[..] else { return None };
    let are_numbers = [days, hours, minutes, seconds].into_iter().all(is_number);
    are_numbers.then(|| format!("{days}d {hours}h {minutes}m {seconds}s"))
}

/// Reads a duration as whole milliseconds.
pub fn parse_ms(text: &str) -> Result<u64, InvalidValue> {
    parse(text).map(|duration| duration.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_a_unit_or_is_seconds() {
        for (text, ms) in [
            ("500ms", 500),
            ("760ms", 760),
            ("90s", 90_000),
            ("1.5s", 1_500),
            ("10m", 600_000),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("90", 90_000),
            ("0.5", 500),
            ("0", 0),
            ("0s", 0),
            (" 3s ", 3_000),
            ("1h30m", 5_400_000),
            ("10min", 600_000),
            ("2H", 7_200_000),
            ("2 Hours 30 min", 9_000_000),
            ("1w", 604_800_000),
            ("12:00:00", 43_200_000),
            ("1-00:01:02", 86_462_000),
        ] {
            assert_eq!(parse_ms(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn everything_else_is_refused_with_an_example() {
        for text in [
            "",
            " ",
            "soon",
            "-1s",
            "5M",
            "5us",
            "1h30",
            "1d12",
            "1 30",
            "1,5h",
            "12:00",
            "-1:00:00",
            "1h:2:3",
            "3 months",
            "1x",
            "s",
            "1.s",
            "1e3",
            "99999999999d",
            "99999999999999999999",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
        let error = parse("x").expect_err("it is no duration");
        assert_eq!(error.to_string(), "invalid duration \"x\" (example: 90s)");
        assert_eq!(
            error.named("--round-deadline"),
            "invalid duration \"x\" for --round-deadline (example: 90s)"
        );
    }

    #[test]
    fn a_time_that_deletes_data_needs_its_unit() {
        for text in ["365", " 0 ", "1.5"] {
            let error = parse_with_unit(text).expect_err(text).to_string();
            assert!(error.contains("without a unit") && error.contains("30d"), "{error}");
        }
        assert_eq!(parse_with_unit("365d"), parse("365d"));
    }
}
