//! What the phases of a job mean, for replicas and clients alike.

use crate::v1::JobPhase;

impl JobPhase {
    /// Whether the job has ended. Only a user can then change its phase.
    pub fn is_over(self) -> bool {
        match self {
            Self::JOB_COMPLETED | Self::JOB_FAILED | Self::JOB_CANCELLED | Self::JOB_REJECTED => {
                true
            }
            Self::JOB_INIT | Self::JOB_RUNNING | Self::JOB_PAUSED | Self::JOB_STORING => false,
        }
    }

    /// Whether the job has more to do than to store its outputs.
    pub fn has_work_left(self) -> bool {
        !self.is_over() && self != Self::JOB_STORING
    }
}
