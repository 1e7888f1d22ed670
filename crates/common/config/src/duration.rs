//! Parses the durations of flags, settings and job files, such as `500ms`, `1.5s`, `10m`, `2h` or
//! `7d`. A number without a unit is in seconds.

use std::time::Duration;

use crate::InvalidValue;

/// Longest duration, in milliseconds. Sums of a time and a duration stay far below the range of
/// `u64`.
const MS_MAX: u128 = 1 << 53;

/// Reads a duration. Several may follow each other, as in `1h30m`.
pub fn parse(text: &str) -> Result<Duration, InvalidValue> {
    let invalid = || InvalidValue::new("duration", text, "90s");
    let trimmed = text.trim();
    // Refuse the other units of humantime. `M` is a month and easily confused with `m`, and `us`
    // and `ns` would be rounded to 0 ms.
    let is_unit = |c: char| matches!(c, 'm' | 's' | 'h' | 'd');
    let is_number = |c: char| c.is_ascii_digit() || matches!(c, '.' | ' ');
    if !trimmed.chars().all(|c| is_unit(c) || is_number(c)) {
        return Err(invalid());
    }
    let unit = if trimmed.ends_with(is_unit) { "" } else { "s" };
    let duration = humantime::parse_duration(&format!("{trimmed}{unit}")).map_err(|_| invalid())?;
    Some(duration).filter(|duration| duration.as_millis() <= MS_MAX).ok_or_else(invalid)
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
}
