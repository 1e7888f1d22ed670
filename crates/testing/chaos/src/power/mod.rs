//! Simulates power loss with the recorded file system calls of a real run.
//!
//! The directory is rebuilt as a power cut at some point could have left it. Then the real store
//! starts there, and must have everything that was acknowledged before the cut.
//!
//! - `record` runs a replica and records its calls with strace, and `trace` parses them.
//! - `files` models a file system that may lose unsynced data.
//! - `rebuild` cuts the power at many points, and `boot` starts the store and checks it.
//! - `damage` truncates files and flips bits.
//!
//! The model assumes the worst that POSIX allows. Changes that no fsync covered may be there,
//! missing or torn. A name is only certain after an fsync of its directory. Each file and each
//! directory may lose changes independently.

pub mod boot;
pub mod damage;
pub mod files;
pub mod rebuild;
pub mod record;
pub mod trace;

/// The results of many starts after the same kind of damage.
#[derive(Debug, Default)]
pub struct BootResults {
    /// Description of the damage.
    pub name: String,
    /// Number of starts.
    pub boots: usize,
    /// Number of starts after which everything acknowledged was there.
    pub recovered: usize,
    /// Number of starts that the store refused with an error.
    pub refused: usize,
    /// How often each reason for a refusal occurred, without numbers and paths.
    pub reasons: std::collections::BTreeMap<String, usize>,
    /// The failed starts: something acknowledged was missing, or the store refused to start
    /// although it must not.
    pub wrong: Vec<String>,
}

impl BootResults {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Adds the result of a start. `may_refuse`: the store is allowed to refuse this start.
    pub fn add(&mut self, what: &str, boot: anyhow::Result<boot::BootOutcome>, may_refuse: bool) {
        self.boots += 1;
        match boot {
            Ok(boot::BootOutcome::Recovered) => self.recovered += 1,
            Ok(boot::BootOutcome::Refused(why)) => {
                self.refused += 1;
                if !may_refuse {
                    self.wrong.push(format!("{what}: refused: {why}"));
                }
                *self.reasons.entry(generalize(&why)).or_default() += 1;
            }
            Err(wrong) => self.wrong.push(format!("{what}: {wrong}")),
        }
    }
}

/// Replaces numbers and paths in a reason, so that equal reasons can be counted.
fn generalize(why: &str) -> String {
    let words = why.split_whitespace().map(|word| {
        let plain: String =
            word.chars().map(|c| if c.is_ascii_digit() { '#' } else { c }).collect();
        if word.contains('/') { "…".to_owned() } else { plain }
    });
    words.collect::<Vec<_>>().join(" ").chars().take(110).collect()
}
