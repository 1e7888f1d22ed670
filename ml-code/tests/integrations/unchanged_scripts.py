"""Ordinary scripts for torchrun that can resume. None of them knows raftgrid.

usage: unchanged_scripts.py trainer|fsdp|accelerate|lightning GATE [CHECKPOINT]

Each saves into `out` after every 5 of its 20 steps, and writes its final weights to
`out/final.txt`. It waits before step 12 while the file GATE exists, or ends there if the file says
"stop". The variable DTYPE names the type of the weights.
"""

import contextlib
import hashlib
import os
import sys
import time
from pathlib import Path

import torch
import torch.distributed as dist

STEPS = 20
DTYPE = getattr(torch, os.environ["DTYPE"])
CHECKPOINT = sys.argv[3] if len(sys.argv) > 3 else None


def before_step(step):
    print("step", step, flush=True)
    while step == 12 and os.path.exists(sys.argv[2]):
        with contextlib.suppress(FileNotFoundError):
            if Path(sys.argv[2]).read_text() == "stop":
                os._exit(0)
        time.sleep(0.05)


def finish(tensors):
    data = b"".join(tensor.detach().float().numpy().tobytes() for tensor in tensors)
    if os.environ["RANK"] == "0":
        Path("out/final.txt").write_text(hashlib.sha256(data).hexdigest())


def network():
    torch.manual_seed(0)
    layers = [torch.nn.Linear(8, 16), torch.nn.Dropout(0.2), torch.nn.Linear(16, 8)]
    model = torch.nn.Sequential(*layers).to(DTYPE)
    # Each rank has its own dropout, so each one's random state matters.
    torch.manual_seed(1 + int(os.environ["RANK"]))
    return model


def batch_of(step):
    generator = torch.Generator().manual_seed(2 * step + int(os.environ["RANK"]))
    return torch.randn(4, 8, generator=generator).to(DTYPE)


def trainer():
    from transformers import (
        GPT2Config,
        GPT2LMHeadModel,
        Trainer,
        TrainerCallback,
        TrainingArguments,
    )

    class Gate(TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            before_step(state.global_step)

        def on_evaluate(self, args, state, control, **_):
            print("evaluated after", state.global_step, flush=True)

    torch.manual_seed(0)
    tokens = torch.randint(0, 8, (256, 1)) + torch.arange(16)
    rows = [{"input_ids": row, "labels": row} for row in tokens]
    sizes = {"vocab_size": 32, "n_positions": 16, "n_embd": 16, "n_layer": 1, "n_head": 2}
    model = GPT2LMHeadModel(GPT2Config(**sizes, bos_token_id=0, eos_token_id=0)).to(DTYPE)
    saves = {"save_steps": 5, "save_total_limit": 1}
    if steps := os.environ.get("EVALUATION_STEPS"):
        saves |= {"eval_strategy": "steps", "eval_steps": int(steps)}
    quietly = {"use_cpu": True, "ddp_backend": "gloo", "disable_tqdm": True, "report_to": []}
    args = TrainingArguments("out", max_steps=STEPS, learning_rate=1e-2, **saves, **quietly)
    made = Trainer(model, args, train_dataset=rows, eval_dataset=rows[:16], callbacks=[Gate()])
    torch.manual_seed(1 + int(os.environ["RANK"]))
    made.train(resume_from_checkpoint=CHECKPOINT)
    finish(model.parameters())


def fsdp():
    import torch.distributed.checkpoint as dcp
    from torch.distributed.checkpoint.state_dict import get_state_dict, set_state_dict
    from torch.distributed.fsdp import fully_shard

    dist.init_process_group("gloo")
    model = fully_shard(network(), mesh=dist.init_device_mesh("cpu", (dist.get_world_size(),)))
    optimizer = torch.optim.AdamW(model.parameters())

    def state():
        return dict(zip(("model", "optimizer"), get_state_dict(model, optimizer)))

    # This also creates the optimizer's state, so all runs call it.
    loaded = state()
    first = int(CHECKPOINT.rpartition("-")[2]) if CHECKPOINT else 0
    if CHECKPOINT:
        dcp.load(loaded, checkpoint_id=CHECKPOINT)
        parts = {"model_state_dict": loaded["model"], "optim_state_dict": loaded["optimizer"]}
        set_state_dict(model, optimizer, **parts)
    for step in range(first, STEPS):
        before_step(step)
        torch.manual_seed(2 * step + dist.get_rank())
        model(batch_of(step)).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        if step % 5 == 4:
            dcp.save(state(), checkpoint_id=f"out/step-{step + 1}")
    finish([parameter.full_tensor() for parameter in model.parameters()])


def accelerate():
    from accelerate import Accelerator

    accelerator = Accelerator(cpu=True)
    model = network()
    model, optimizer = accelerator.prepare(model, torch.optim.AdamW(model.parameters()))
    first = int(CHECKPOINT.rpartition("-")[2]) if CHECKPOINT else 0
    if CHECKPOINT:
        accelerator.load_state(CHECKPOINT, map_location="cpu")
    for step in range(first, STEPS):
        before_step(step)
        accelerator.backward(model(batch_of(step)).square().mean())
        optimizer.step()
        optimizer.zero_grad()
        if step % 5 == 4:
            accelerator.save_state(f"out/step-{step + 1}")
    finish(model.parameters())


def lightning():
    import lightning.pytorch as pl

    class Module(pl.LightningModule):
        def __init__(self):
            super().__init__()
            self.network = network()

        def training_step(self, _batch):
            before_step(self.global_step)
            # Lightning stores no random state.
            torch.manual_seed(2 * self.global_step + self.global_rank)
            return self.network(batch_of(self.global_step)).square().mean()

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters())

    module = Module()
    devices = int(os.environ["LOCAL_WORLD_SIZE"])
    nodes = int(os.environ["WORLD_SIZE"]) // devices
    ranks = {"accelerator": "cpu", "strategy": "ddp", "num_nodes": nodes, "devices": devices}
    saves = pl.callbacks.ModelCheckpoint(
        "out",
        filename="step-{step}",
        auto_insert_metric_name=False,
        every_n_train_steps=5 if "SAVE_WITHIN_EPOCHS" in os.environ else None,
    )
    made = pl.Trainer(
        max_epochs=4, callbacks=[saves], logger=False, enable_progress_bar=False, **ranks
    )
    made.fit(module, torch.utils.data.DataLoader(range(15)), ckpt_path=CHECKPOINT)
    finish(module.parameters())


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    dist.barrier()
    dist.destroy_process_group()
    # After FSDP over gloo, PyTorch can abort the process while Python shuts down.
    os._exit(0)
