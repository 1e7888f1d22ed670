//! Helpers for measurements: medians and percentiles, formatting, random data and CPU time.

use std::fmt;

use bytes::Bytes;

/// Median, p10 and p90 of several rounds. `{:.N}` sets the number of digits.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    pub median: f64,
    /// 10th percentile.
    pub p10: f64,
    /// 90th percentile.
    pub p90: f64,
}

impl Spread {
    /// `figures` must not be empty.
    pub fn from_samples(mut figures: Vec<f64>) -> Self {
        figures.sort_by(f64::total_cmp);
        let at = |share: f64| figures[((figures.len() - 1) as f64 * share).round() as usize];
        Self { median: at(0.5), p10: at(0.1), p90: at(0.9) }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = out.precision().unwrap_or(0);
        if digits == 0 {
            return write!(
                out,
                "{} ({}–{})",
                number(self.median),
                number(self.p10),
                number(self.p90)
            );
        }
        write!(out, "{:.digits$} ({:.digits$}–{:.digits$})", self.median, self.p10, self.p90)
    }
}

/// Formats a number with thousands separators: 1234567.8 becomes 1,234,568.
pub fn number(figure: f64) -> String {
    raftgrid_terminal::output::thousands(figure.round() as u128)
}

/// Returns bytes that do not compress. The same seed gives the same bytes.
pub fn random_bytes(length: usize, seed: u64) -> Bytes {
    raftgrid_base::SplitMix64::new(seed).bytes(length).into()
}

/// Returns the user and system CPU time that a process has used, in seconds, or 0 if it has ended.
pub fn cpu_seconds(pid: u32) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The process name in parentheses may contain any character.
    let fields: Vec<&str> =
        text.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks =
        |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).unwrap_or(0.0);
    // Linux uses units of 1/100 s on every platform that we build for.
    (ticks(11) + ticks(12)) / 100.0
}
