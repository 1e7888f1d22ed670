"""The model and the data of the scripts, and the files that they share with the command.

The command writes `settings`, `hold` and `hang-WORKER`. A script writes `held-WORKER` and `final`.
"""

from __future__ import annotations

import hashlib
import importlib
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import torch
from torch import nn

STEPS = 24
EVERY = 4
_HOLD_STEP = 14
"""It lies between two syncs or checkpoints, so the kill destroys work."""
_HANG_S = 3_600
_TOKENS = 256
_HEADS = 4


class Transformer(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.embedding = nn.Embedding(_TOKENS, width)
        self.attention = nn.Linear(width, 3 * width)
        layers = nn.Linear(width, 4 * width), nn.GELU(), nn.Dropout(0.1)
        self.head = nn.Sequential(nn.LayerNorm(width), *layers, nn.Linear(4 * width, _TOKENS))

    def forward(self, tokens: Any) -> Any:
        hidden = self.embedding(tokens)
        heads = self.attention(hidden).unflatten(2, (3 * _HEADS, -1)).transpose(1, 2).chunk(3, 1)
        mixed = nn.functional.scaled_dot_product_attention(*heads, dropout_p=0.1, is_causal=True)
        return self.head(hidden + mixed.transpose(1, 2).flatten(2))


class Workload:
    def __init__(self, *, may_simulate: bool = True) -> None:
        self._folder = Path(sys.argv[1])
        self.settings = json.loads((self._folder / "settings").read_text())
        self.device = torch.device("cuda:0" if self.settings["gpus"] else "cpu")
        if self.settings["simulator"] and may_simulate:
            importlib.import_module(self.settings["simulator"])
            self.device = torch.accelerator.current_accelerator()
        self.is_cuda = self.device.type == "cuda"
        self._has_bfloat16 = self.is_cuda and torch.cuda.get_device_capability()[0] >= 8
        torch.manual_seed(0)

    def model(self) -> Any:
        return Transformer(256 if self.is_cuda else 16).to(self.device)

    def backward(self, model: Any, step: int, shard: int) -> None:
        """Computes the gradients of one batch. At one step, it then waits for the kills."""
        # With long rows, a GPU splits the sums of attention. Their order can then vary.
        shape = (8, 513 if self.is_cuda else 9)
        generator = torch.Generator().manual_seed(step + STEPS * shard)
        rows = torch.randint(4, shape, generator=generator).cumsum(1) % _TOKENS
        model.zero_grad()
        with torch.autocast("cuda", torch.bfloat16, enabled=self._has_bfloat16):
            scores = model(rows[:, :-1].contiguous().to(self.device)).flatten(0, 1)
            loss = nn.functional.cross_entropy(scores, rows[:, 1:].flatten().to(self.device))
        loss.backward()
        if step == _HOLD_STEP and (self._folder / "hold").exists():
            self._hold(os.environ["RAFTGRID_NODE"])

    def _hold(self, worker: str) -> None:
        self._write(f"held-{worker}", os.getpid())
        while (self._folder / "hold").exists():
            time.sleep(0.1)
        if (hang := self._folder / f"hang-{worker}").exists():
            hang.unlink()
            time.sleep(_HANG_S)

    def finish(self, model: Any, backend: str = "", **notes: Any) -> None:
        digest = hashlib.sha256()
        for parameter in model.parameters():
            values = parameter.detach().cpu()
            if not values.isfinite().all():  # two such models could have equal bits
                raise ValueError("the final model isn't finite")
            digest.update(values.numpy().tobytes())
        words = [self.device.type, "bfloat16" if self._has_bfloat16 else "float32", backend]
        setup = ", ".join(filter(None, words))
        self._write("final", dict(notes, sha256=digest.hexdigest(), setup=setup))

    def _write(self, name: str, value: Any) -> None:
        partial = self._folder / f"partial-{os.getpid()}"
        partial.write_text(json.dumps(value))
        partial.replace(self._folder / name)
