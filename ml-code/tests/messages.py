"""Converts messages back to the settings from which they were made."""

from raftgrid._aggregation.round_rule import RoundRule
from raftgrid.combine import Combine
from raftgrid.optimizer import SGD, Adam, AdamW, Average, DiLoCo, FedAdam, FedAvg, FedAvgM
from raftgrid.schedule import Constant, Cosine, Linear, StepDecay


def optimizer_of(m):
    moments = (m.learning_rate, m.beta1, m.beta2, m.epsilon)
    return {
        "sgd": lambda: SGD(m.learning_rate, m.momentum, m.nesterov, m.weight_decay),
        "adam": lambda: Adam(*moments, m.weight_decay),
        "adamw": lambda: AdamW(*moments, m.weight_decay),
        "average": lambda: Average(),
        "fedavg": lambda: FedAvg(),
        "fedavgm": lambda: FedAvgM(m.learning_rate, m.momentum),
        "fedadam": lambda: FedAdam(*moments),
        "diloco": lambda: DiLoCo(m.learning_rate, m.momentum),
    }[m.algorithm]()


def schedule_of(m):
    return {
        "constant": lambda: Constant(m.warmup_rounds),
        "cosine": lambda: Cosine(m.decay_rounds, m.final_factor, m.warmup_rounds),
        "linear": lambda: Linear(m.decay_rounds, m.final_factor, m.warmup_rounds),
        "step": lambda: StepDecay(m.step_rounds, m.step_factor, m.warmup_rounds),
    }[m.kind]()


def rule_of(chunk):
    """Returns the rule of the first chunk of InitModel."""
    schedule = (
        schedule_of(chunk.optimizer.schedule) if chunk.optimizer.HasField("schedule") else None
    )
    c = chunk.combine
    combine = (
        Combine(c.strategy, c.trim_fraction, c.clip_norm) if chunk.HasField("combine") else None
    )
    bits = chunk.optimizer.update_bits or 32
    return RoundRule(optimizer_of(chunk.optimizer), schedule, combine, bits)
