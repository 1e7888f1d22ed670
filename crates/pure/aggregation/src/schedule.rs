//! Learning-rate schedules: the factor by which a job's learning rate is multiplied in a round. The
//! factor depends only on the round.
//!
//! With w = `warmup_rounds`, round r (initially 0) and t = r − w, all computed in f64 and rounded
//! after each operation:
//!
//! ```text
//! r < w:      (r + 1) / w                                              (linear warm-up)
//! constant:   1
//! cosine:     t < T:  f + (1 − f)·(½·(1 + cos(π·(t / T))));  else f    (without restarts)
//! linear:     t < T:  f + (1 − f)·(1 − t / T);  else f
//! step:       γ to the power of ⌊t / s⌋                                (by squaring)
//! ```
//!
//! T is `decay_rounds`, f is `final_factor`, s is `step_rounds` and γ is `step_factor`. The cosine
//! comes from the `libm` crate, which returns the same bits on every machine; π is the nearest f64.
//! Powers are computed by `optimizer::settings::power`.
//!
//! Sources: Goyal et al. 2017 for the warm-up; Loshchilov and Hutter, "SGDR", ICLR 2017, for the
//! cosine.

use raftgrid_proto::v1::LearningRateSchedule;

use crate::optimizer::settings::power;

/// Why a schedule message is invalid. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    #[error(
        "failed to set up the schedule: kind `{0}` is unknown; use constant, cosine, linear or step"
    )]
    Kind(String),
    /// A parameter is out of range.
    #[error("failed to set up the schedule: {name} is {value}, it must be {range}")]
    Parameter {
        /// Field name.
        name: &'static str,
        value: f64,
        /// The allowed values.
        range: &'static str,
    },
}

/// How the factor changes after the warm-up.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Decay {
    Constant,
    Cosine { rounds: u64, final_factor: f64 },
    Linear { rounds: u64, final_factor: f64 },
    Step { rounds: u64, factor: f64 },
}

/// A validated schedule.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Schedule {
    warmup_rounds: u64,
    decay: Decay,
}

impl Schedule {
    /// Validates the message. The default message is a constant factor of 1. Fails for an unknown
    /// kind, and for a parameter that is out of range or belongs to another kind.
    pub fn from_proto(message: &LearningRateSchedule) -> Result<Self, ScheduleError> {
        let decay_rounds = message.get_decay_rounds();
        let final_factor = message.get_final_factor();
        let step_rounds = message.get_step_rounds();
        let step_factor = message.get_step_factor();
        let check = |name, value: f64, allowed: bool, range| {
            if allowed { Ok(()) } else { Err(ScheduleError::Parameter { name, value, range }) }
        };
        let unused = "0: its kind does not have it";
        let kind = message.get_kind();
        let decays = matches!(kind, "cosine" | "linear");
        let step = kind == "step";
        if !decays {
            check("decay_rounds", decay_rounds as f64, decay_rounds == 0, unused)?;
            check("final_factor", final_factor, final_factor == 0.0, unused)?;
        }
        if !step {
            check("step_rounds", step_rounds as f64, step_rounds == 0, unused)?;
            check("step_factor", step_factor, step_factor == 0.0, unused)?;
        }
        let decay = match kind {
            "" | "constant" => Decay::Constant,
            "cosine" | "linear" => {
                check("decay_rounds", 0.0, decay_rounds > 0, "above 0")?;
                check(
                    "final_factor",
                    final_factor,
                    (0.0..=1.0).contains(&final_factor),
                    "from 0 to 1",
                )?;
                if kind == "cosine" {
                    Decay::Cosine { rounds: decay_rounds, final_factor }
                } else {
                    Decay::Linear { rounds: decay_rounds, final_factor }
                }
            }
            "step" => {
                check("step_rounds", 0.0, step_rounds > 0, "above 0")?;
                check(
                    "step_factor",
                    step_factor,
                    step_factor > 0.0 && step_factor <= 1.0,
                    "above 0 and at most 1",
                )?;
                Decay::Step { rounds: step_rounds, factor: step_factor }
            }
            other => return Err(ScheduleError::Kind(other.to_owned())),
        };
        Ok(Self { warmup_rounds: message.get_warmup_rounds(), decay })
    }

    /// Returns the factor for a round, from 0 to 1.
    pub fn factor(&self, round: u64) -> f64 {
        if round < self.warmup_rounds {
            return (round + 1) as f64 / self.warmup_rounds as f64;
        }
        let after = round - self.warmup_rounds;
        match self.decay {
            Decay::Constant => 1.0,
            Decay::Cosine { rounds, final_factor } if after >= rounds => final_factor,
            Decay::Cosine { rounds, final_factor } => {
                let progress = after as f64 / rounds as f64;
                let half_wave = 0.5 * (1.0 + libm::cos(std::f64::consts::PI * progress));
                final_factor + (1.0 - final_factor) * half_wave
            }
            Decay::Linear { rounds, final_factor } if after >= rounds => final_factor,
            Decay::Linear { rounds, final_factor } => {
                final_factor + (1.0 - final_factor) * (1.0 - after as f64 / rounds as f64)
            }
            Decay::Step { rounds, factor } => power(factor, after / rounds),
        }
    }
}
