//! The rule of one round: the optimizer with the round's learning rate, and how contributions are
//! combined.

use raftgrid_proto::v1::{Combine as CombineMessage, Optimizer};

use crate::combine::Combine;
use crate::optimizer::{AVERAGE, FEDAVG, OptimizerError, ServerOptimizer};
use crate::quantization::Bits;
use crate::schedule::Schedule;
use crate::train_error::TrainError;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RoundRule {
    /// The learning rate is that of the message times the schedule's factor, in f64.
    pub optimizer: ServerOptimizer,
    pub combine: Combine,
    /// `None`: the update is not quantized.
    pub update_bits: Option<Bits>,
}

impl RoundRule {
    /// Validates both messages. `round` is the round to aggregate; round 0 produces model 1. Also
    /// fails for a schedule with `fedavg`, whose learning rate must be 1.
    pub fn from_proto(
        optimizer: &Optimizer,
        combine: &CombineMessage,
        round: u64,
    ) -> Result<Self, TrainError> {
        let mut server = ServerOptimizer::from_proto(optimizer)?;
        if optimizer.has_schedule() {
            let schedule = Schedule::from_proto(optimizer.get_schedule())?;
            if let Some(name) = [AVERAGE, FEDAVG].into_iter().find(|it| *it == optimizer.algorithm)
            {
                return Err(TrainError::ScheduleUnused(name));
            }
            server = server.with_learning_rate(server.learning_rate() * schedule.factor(round));
        }
        let update_bits = update_bits(optimizer.update_bits)?;
        Ok(Self { optimizer: server, combine: Combine::from_proto(combine)?, update_bits })
    }
}

pub(crate) fn update_bits(bits: u32) -> Result<Option<Bits>, OptimizerError> {
    match bits {
        0 => Ok(None),
        4 => Ok(Some(Bits::Four)),
        8 => Ok(Some(Bits::Eight)),
        bits => Err(OptimizerError::Parameter {
            name: "update_bits",
            value: f64::from(bits),
            range: "0, 4 or 8",
        }),
    }
}
