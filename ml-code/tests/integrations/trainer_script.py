"""A script with the `Trainer` of Transformers, before and after its port."""

import torch
from accelerate import DistributedType
from accelerate.state import AcceleratorState, PartialState
from toy_training import Classifier, Points, note, save_whole
from transformers import EarlyStoppingCallback, Trainer, TrainingArguments, set_seed

from raftgrid.huggingface import attach
from raftgrid.pytorch._data import Stream

SETTINGS = {
    "output_dir": "out",
    "per_device_train_batch_size": 4,
    "per_device_eval_batch_size": 32,
    "learning_rate": 0.05,
    "eval_strategy": "steps",
    "eval_steps": 7,
    "save_steps": 7,
    "save_total_limit": 3,
    "load_best_model_at_end": True,
    "metric_for_best_model": "loss",
    "report_to": [],
    "disable_tqdm": True,
    "use_cpu": True,
}
SGD = {
    "optim": "sgd",
    "lr_scheduler_type": "constant",
    "max_grad_norm": 0,
    "load_best_model_at_end": False,
}


def allow_fsdp_on_cpus():
    """Accelerate ignores `fsdp` without a GPU, although FSDP2 works there. This takes the branch
    that it takes for GPUs. Only a forked process may call it."""
    initialize = AcceleratorState.__init__

    def initialize_with_fsdp(state, *args, fsdp_plugin=None, **options):
        initialize(state, *args, fsdp_plugin=fsdp_plugin, **options)
        if fsdp_plugin is not None:
            state.distributed_type = DistributedType.FSDP
            PartialState().distributed_type = DistributedType.FSDP
            state.fsdp_plugin = fsdp_plugin

    AcceleratorState.__init__ = initialize_with_fsdp


def script(ported, dtype=torch.float32, rows=40, every=3, sgd=False, epochs=3, **traps):
    """traps: `noise`, `streams`, `collator`, `patience`, `resumes`, `frozen`, and training
    arguments."""
    delay = traps.pop("delay", 0)
    if traps.get("fsdp"):
        allow_fsdp_on_cpus()
    set_seed(1)
    model = Classifier(dtype, dropout=0.0 if sgd else 0.2)
    model.layers[0].weight.requires_grad_(not traps.pop("frozen", False))
    data = Points(rows, noise=traps.pop("noise", 0.0))
    data = Stream(data, 0, 1) if traps.pop("streams", False) else data
    collator = traps.pop("collator", None)
    callbacks = [EarlyStoppingCallback(traps.pop("patience", 99), 10.0)]
    resumes = traps.pop("resumes", True)
    args = TrainingArguments(num_train_epochs=epochs, **SETTINGS | (SGD if sgd else {}) | traps)
    trainer = Trainer(model, args, collator, data, Points(32, seed=1), callbacks=callbacks)
    checkpoint = attach(trainer, every=every, delay=delay).checkpoint if ported else None
    trainer.train(resume_from_checkpoint=checkpoint if resumes else None)
    for entry in trainer.state.log_history:
        if "eval_loss" in entry:
            note("evaluations.txt", entry["step"], entry["eval_loss"])
    note("best.txt", trainer.state.best_model_checkpoint)
    save_whole(model, "final.pt")
