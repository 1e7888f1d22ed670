"""DDP under torchrun, with gradients of 16 bits and checkpoints in the background. All machines
share the checkpoint's folder, so it costs their links nothing."""

import copy
from concurrent.futures import ThreadPoolExecutor

import torch
from torch import distributed
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import bf16_compress_hook
from toy import Trainer

CHECKPOINT_EVERY = 20


def save(state, path):
    partial = path.with_suffix(".partial")
    torch.save(state, partial)
    partial.rename(path)


def compress(group, bucket):
    """DDP accepts this hook by its own name only with NCCL, but gloo can sum bfloat16 too."""
    return bf16_compress_hook(group, bucket)


trainer = Trainer()
distributed.init_process_group("gloo")
rank = distributed.get_rank()
checkpoint = trainer.folder / "checkpoint"
first = 0
if checkpoint.exists():
    first, state = torch.load(checkpoint)
    trainer.load_state_dict(state)
model = torch.nn.parallel.DistributedDataParallel(trainer.model, init_sync=False)
model.register_comm_hook(None, compress)
with ThreadPoolExecutor(1) as background:
    for number in range(first, trainer.settings.steps):
        trainer.step(number, rank, model)
        if rank == 0 and (number + 1) % CHECKPOINT_EVERY == 0:
            background.submit(save, (number + 1, copy.deepcopy(trainer.state_dict())), checkpoint)
if rank == 0:
    trainer.report()
distributed.destroy_process_group()
