//! The goodput of a train job, and its losses, as people see them.

use crate::v1::Goodput;

impl Goodput {
    /// Returns the name and the milliseconds of each cause of lost time.
    pub fn losses(&self) -> [(&'static str, u64); 4] {
        [
            ("starting", self.starting_ms),
            ("waiting", self.waiting_ms),
            ("syncing", self.syncing_ms),
            ("repeating", self.repeating_ms),
        ]
    }

    /// Returns the computing time, and then the losses.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        [("computing", self.computing_ms)].into_iter().chain(self.losses())
    }

    /// Returns which share of the trainers' time so many milliseconds are, from 0 to 1.
    pub fn share(&self, ms: u64) -> f64 {
        let total_ms: f64 = self.parts().map(|(_, ms)| ms as f64).sum();
        ms as f64 / total_ms.max(1.0)
    }

    /// Returns the goodput itself, from 0 to 1.
    pub fn ratio(&self) -> f64 {
        self.share(self.computing_ms)
    }
}
