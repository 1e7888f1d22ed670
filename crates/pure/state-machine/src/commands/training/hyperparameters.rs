//! Checks the optimizer, the learning-rate schedule and the averaging of a train job.
//!
//! The names, the ranges and their texts are the same as in the crate `aggregation`, which computes
//! the step. So a job that is accepted here never fails a round. A test of `replica` compares the
//! two.

use raftgrid_proto::v1::{Combine, LearningRateSchedule, Optimizer};

use crate::error::Fault;
use crate::reply::invalid;

/// The settings that an algorithm has. All others must be 0.
struct Algorithm {
    name: &'static str,
    /// The learning rate must be 1.
    fixed_rate: bool,
    momentum: bool,
    nesterov: bool,
    weight_decay: bool,
    moments: bool,
}

const NOTHING: Algorithm = Algorithm {
    name: "fedavg",
    fixed_rate: false,
    momentum: false,
    nesterov: false,
    weight_decay: false,
    moments: false,
};

/// All algorithms except `sgd`, which ignores settings that it doesn't know and has its own check
/// of momentum.
const ALGORITHMS: [Algorithm; 7] = [
    Algorithm { name: "adam", weight_decay: true, moments: true, ..NOTHING },
    Algorithm { name: "adamw", weight_decay: true, moments: true, ..NOTHING },
    Algorithm { name: "fedadam", moments: true, ..NOTHING },
    Algorithm { name: "average", fixed_rate: true, ..NOTHING },
    Algorithm { name: "fedavg", fixed_rate: true, ..NOTHING },
    Algorithm { name: "fedavgm", momentum: true, ..NOTHING },
    Algorithm { name: "diloco", momentum: true, nesterov: true, ..NOTHING },
];

/// A setting of a train job is invalid. The text names the field and the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidTraining(String);

/// Checks the settings of a train job.
pub fn check_training(optimizer: &Optimizer, combine: &Combine) -> Result<(), InvalidTraining> {
    let refused = |fault: Fault| match fault {
        Fault::Refused(reply) => InvalidTraining(reply.message),
        Fault::Stop(_) => unreachable!("these checks read no rows"),
    };
    check_optimizer("optimizer", optimizer).map_err(refused)?;
    check_combine("combine", combine).map_err(refused)
}

pub(crate) fn check_optimizer(field: &str, optimizer: &Optimizer) -> Result<(), Fault> {
    if optimizer.algorithm == "sgd" {
        check_sgd(field, optimizer)?;
    } else {
        check_other(field, optimizer)?;
    }
    if optimizer.algorithm == "sgd" && optimizer.nesterov && optimizer.momentum == 0.0 {
        return Err(invalid(&format!("{field}.nesterov"), "needs a momentum above 0"));
    }
    let settings = [
        ("learning_rate", optimizer.learning_rate),
        ("momentum", optimizer.momentum),
        ("weight_decay", optimizer.weight_decay),
    ];
    for (name, value) in settings {
        // The step may be computed in f32.
        check(field, name, value, (value as f32).is_finite(), "finite in f32 as well")?;
    }
    let bits = optimizer.update_bits;
    check(field, "update_bits", f64::from(bits), matches!(bits, 0 | 4 | 8), "0, 4 or 8")?;
    match optimizer.schedule.as_ref() {
        Some(_) if ["average", "fedavg"].contains(&optimizer.get_algorithm()) => {
            let why = format!("not for {}: its learning rate is 1", optimizer.algorithm);
            Err(invalid(&format!("{field}.schedule"), why))
        }
        Some(schedule) => check_schedule(&format!("{field}.schedule"), schedule),
        None => Ok(()),
    }
}

fn check_sgd(field: &str, optimizer: &Optimizer) -> Result<(), Fault> {
    if optimizer.algorithm != "sgd" {
        return Err(invalid(
            &format!("{field}.algorithm"),
            format!("\"sgd\", is \"{}\"", optimizer.algorithm),
        ));
    }
    if !(optimizer.learning_rate.is_finite() && optimizer.learning_rate > 0.0) {
        let why = format!("finite and above 0, is {}", optimizer.learning_rate);
        return Err(invalid(&format!("{field}.learning_rate"), why));
    }
    if !(0.0..1.0).contains(&optimizer.momentum) {
        return Err(invalid(
            &format!("{field}.momentum"),
            format!("0 up to 1, is {}", optimizer.momentum),
        ));
    }
    if !(optimizer.weight_decay.is_finite() && optimizer.weight_decay >= 0.0) {
        let why = format!("finite and not below 0, is {}", optimizer.weight_decay);
        return Err(invalid(&format!("{field}.weight_decay"), why));
    }
    Ok(())
}

fn check_other(field: &str, optimizer: &Optimizer) -> Result<(), Fault> {
    let Some(algorithm) = ALGORITHMS.iter().find(|algorithm| algorithm.name == optimizer.algorithm)
    else {
        let names: Vec<&str> = ALGORITHMS.iter().map(|algorithm| algorithm.name).collect();
        let why = format!("sgd, {}, is \"{}\"", names.join(", "), optimizer.algorithm);
        return Err(invalid(&format!("{field}.algorithm"), why));
    };
    let rate = optimizer.learning_rate;
    let momentum = optimizer.momentum;
    let decay = optimizer.weight_decay;
    if algorithm.fixed_rate {
        check(field, "learning_rate", rate, rate == 1.0, "1: the mean of models has no other")?;
    } else {
        check(field, "learning_rate", rate, rate > 0.0, "above 0 and finite")?;
    }
    if algorithm.momentum {
        check(
            field,
            "momentum",
            momentum,
            momentum > 0.0 && momentum < 1.0,
            "above 0 and below 1",
        )?;
    } else {
        check(field, "momentum", momentum, momentum == 0.0, UNUSED)?;
    }
    if algorithm.weight_decay {
        check(field, "weight_decay", decay, decay >= 0.0, "at least 0 and finite")?;
    } else {
        check(field, "weight_decay", decay, decay == 0.0, UNUSED)?;
    }
    if optimizer.nesterov && !algorithm.nesterov {
        return Err(invalid(&format!("{field}.nesterov"), format!("not for {}", algorithm.name)));
    }
    check_moments(field, optimizer, algorithm.moments)
}

const UNUSED: &str = "0: the algorithm does not have it";

fn check_moments(field: &str, optimizer: &Optimizer, taken: bool) -> Result<(), Fault> {
    let beta1 = optimizer.beta1;
    let beta2 = optimizer.beta2;
    let epsilon = optimizer.epsilon;
    if !taken {
        check(field, "beta1", beta1, beta1 == 0.0, UNUSED)?;
        check(field, "beta2", beta2, beta2 == 0.0, UNUSED)?;
        return check(field, "epsilon", epsilon, epsilon == 0.0, UNUSED);
    }
    // In f32, a beta just below 1 could become 1 and never forget, and a tiny epsilon could become
    // 0 and divide by 0.
    check(field, "beta1", beta1, beta1 >= 0.0 && (beta1 as f32) < 1.0, "from 0 to below 1")?;
    check(field, "beta2", beta2, beta2 > 0.0 && (beta2 as f32) < 1.0, "above 0 and below 1")?;
    let usable = (epsilon as f32) > 0.0 && (epsilon as f32).is_finite();
    check(field, "epsilon", epsilon, usable, "above 0 and finite")
}

fn check_schedule(field: &str, schedule: &LearningRateSchedule) -> Result<(), Fault> {
    let decays = matches!(schedule.kind.as_str(), "cosine" | "linear");
    let step = schedule.kind == "step";
    if !decays && !step && !matches!(schedule.kind.as_str(), "" | "constant") {
        let why = format!("constant, cosine, linear or step, is \"{}\"", schedule.kind);
        return Err(invalid(&format!("{field}.kind"), why));
    }
    let last = schedule.final_factor;
    let factor = schedule.step_factor;
    let unused = "0: its kind does not have it";
    if decays {
        check(
            field,
            "decay_rounds",
            schedule.decay_rounds as f64,
            schedule.decay_rounds > 0,
            "above 0",
        )?;
        check(field, "final_factor", last, (0.0..=1.0).contains(&last), "from 0 to 1")?;
    } else {
        check(
            field,
            "decay_rounds",
            schedule.decay_rounds as f64,
            schedule.decay_rounds == 0,
            unused,
        )?;
        check(field, "final_factor", last, last == 0.0, unused)?;
    }
    if step {
        check(
            field,
            "step_rounds",
            schedule.step_rounds as f64,
            schedule.step_rounds > 0,
            "above 0",
        )?;
        return check(
            field,
            "step_factor",
            factor,
            factor > 0.0 && factor <= 1.0,
            "above 0 and at most 1",
        );
    }
    check(field, "step_rounds", schedule.step_rounds as f64, schedule.step_rounds == 0, unused)?;
    check(field, "step_factor", factor, factor == 0.0, unused)
}

pub(crate) fn check_combine(field: &str, combine: &Combine) -> Result<(), Fault> {
    let fraction = combine.trim_fraction;
    let clip = combine.clip_norm;
    match combine.strategy.as_str() {
        "trimmed_mean" => check(
            field,
            "trim_fraction",
            fraction,
            (0.0..0.5).contains(&fraction),
            "from 0 to below 0.5",
        )?,
        "" | "mean" | "median" => {
            check(field, "trim_fraction", fraction, fraction == 0.0, "0: only trimmed_mean trims")?
        }
        other => {
            let why = format!("mean, trimmed_mean or median, is \"{other}\"");
            return Err(invalid(&format!("{field}.strategy"), why));
        }
    }
    check(field, "clip_norm", clip, clip >= 0.0 && clip.is_finite(), "at least 0 and finite")
}

/// Refuses a value that isn't allowed. NaN fails every comparison, so `allowed` is false for it.
fn check(field: &str, name: &str, value: f64, allowed: bool, range: &str) -> Result<(), Fault> {
    if allowed {
        return Ok(());
    }
    Err(invalid(&format!("{field}.{name}"), format!("{range}, is {value}")))
}
