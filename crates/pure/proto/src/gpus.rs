//! The health of GPUs.

use crate::v1::Gpu;

impl Gpu {
    /// Returns why no task gets this card.
    pub fn problem(&self) -> Option<&str> {
        [&self.fault, &self.obstacle].into_iter().map(String::as_str).find(|it| !it.is_empty())
    }
}
