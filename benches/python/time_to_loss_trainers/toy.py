"""The training of all systems: a transformer with 113,000 parameters learns the characters of
Python's standard library. Ballast gives it the size of a larger model, and sleep its pace."""

import contextlib
import hashlib
import json
import math
import os
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import torch
from torch import nn
from torch.nn import functional

CONTEXT = 32
WIDTH = 64
HEADS = 2
VOCABULARY = 96
"""The printable characters of ASCII."""
SHARDS = 4
BATCH = 4
EVERY = 40
HELD_OUT_ROWS = 1024
PRETRAINING_STEPS = 1450
PRETRAINING_LR = 3e-3
LR = 1e-3
WARMUP_FRACTION = 0.1


class Layer(nn.Module):
    def __init__(self):
        super().__init__()
        self.attention_in = nn.Linear(WIDTH, 3 * WIDTH, bias=False)
        self.attention_out = nn.Linear(WIDTH, WIDTH, bias=False)
        self.up = nn.Linear(WIDTH, 4 * WIDTH, bias=False)
        self.down = nn.Linear(4 * WIDTH, WIDTH, bias=False)

    def forward(self, x):
        heads = self.attention_in(normalized(x)).unflatten(2, (3, HEADS, -1))
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        attended = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.attention_out(attended.transpose(1, 2).flatten(2))
        return x + self.down(self.up(normalized(x)).relu())


class Transformer(nn.Module):
    def __init__(self, parameters=0):
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, WIDTH)
        self.positions = nn.Embedding(CONTEXT, WIDTH)
        self.layers = nn.Sequential(Layer(), Layer())
        self.head = nn.Linear(WIDTH, VOCABULARY, bias=False)
        real = sum(parameter.numel() for parameter in self.parameters())
        self.ballast = nn.Parameter(torch.empty(max(1, parameters - real)))
        torch.manual_seed(0)
        for parameter in self.parameters():
            nn.init.normal_(parameter, std=0.04)

    def forward(self, rows):
        """Returns the loss in nats per character. `rows` is uint8[n, CONTEXT + 1]."""
        text = rows.long()
        x = self.layers(self.tokens(text[:, :-1]) + self.positions.weight)
        logits = self.head(normalized(x))
        loss = functional.cross_entropy(logits.flatten(0, 1), text[:, 1:].flatten())
        return loss + 0 * self.ballast.sum()


def normalized(x):
    return functional.layer_norm(x, (WIDTH,))


def adam(model):
    return torch.optim.AdamW(model.parameters(), betas=(0.9, 0.95), fused=True)


def schedule(step, steps):
    """Returns the factor of the learning rate: a warmup, and a cosine."""
    warmup = min(1.0, (step + 1) / (WARMUP_FRACTION * steps))
    return warmup * (1 + math.cos(math.pi * step / steps)) / 2


def update(model, optimizer, lr):
    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.param_groups[0]["lr"] = lr
    optimizer.step()
    optimizer.zero_grad()


def shuffled_rows():
    sources = sorted(Path(os.__file__).parent.glob("*.py"))
    text = b" ".join(word for path in sources for word in path.read_bytes().split())
    codes = torch.frombuffer(bytearray(text), dtype=torch.uint8) - ord(" ")
    rows = codes.clamp(max=VOCABULARY - 1).unfold(0, CONTEXT + 1, CONTEXT + 1)
    return rows[torch.randperm(len(rows), generator=torch.Generator().manual_seed(0))]


def pretrain(path):
    """Saves the weights from which all systems continue, and the rows that they haven't seen."""
    ends = [HELD_OUT_ROWS, HELD_OUT_ROWS + PRETRAINING_STEPS * SHARDS * BATCH]
    held_out, seen, unseen = shuffled_rows().tensor_split(ends)
    model = Transformer()
    optimizer = adam(model)
    for step, rows in enumerate(seen.split(SHARDS * BATCH)):
        model(rows).backward()
        update(model, optimizer, PRETRAINING_LR * schedule(step, PRETRAINING_STEPS))
    weights = model.state_dict()
    del weights["ballast"]
    torch.save({"weights": weights, "rows": unseen, "held_out": held_out}, path)


class Trainer:
    """Has the settings that `time-to-loss.py` passes as the first argument."""

    def __init__(self):
        self.settings = SimpleNamespace(**json.loads(sys.argv[1]))
        self.folder = Path(self.settings.folder)
        self._start = torch.load(self.settings.pretrained)
        self.model = Transformer(self.settings.parameters)
        self.model.load_state_dict(self._start["weights"], strict=False)
        self.optimizer = adam(self.model)

    def step(self, number, shard, wrapped_model=None):
        """The sleep comes between backward pass and update. So DDP's all-reduce overlaps with all
        of it, and torchft's wait for a sync with none."""
        began_s = time.monotonic()
        with contextlib.suppress(FileExistsError):
            (self.folder / f"began-{shard}").touch(exist_ok=False)
        first = (number * SHARDS + shard) * BATCH
        (wrapped_model or self.model)(self._start["rows"][first : first + BATCH]).backward()
        time.sleep(max(0.0, began_s + self.settings.step_s - time.monotonic()))
        update(self.model, self.optimizer, LR * schedule(number, self.settings.steps))

    def state_dict(self):
        return {"model": self.model.state_dict(), "optimizer": self.optimizer.state_dict()}

    def load_state_dict(self, state):
        self.model.load_state_dict(state["model"])
        self.optimizer.load_state_dict(state["optimizer"])

    @torch.no_grad()
    def report(self):
        """One trainer calls it with the final model."""
        began_s = max(path.stat().st_mtime for path in self.folder.glob("began-*"))
        weights = nn.utils.parameters_to_vector(self.model.parameters())
        result = {
            "seconds": time.time() - began_s,
            "loss": self.model(self._start["held_out"]).item(),
            "sha256": hashlib.sha256(weights.numpy()).hexdigest(),
        }
        partial = self.folder / "result.partial"
        partial.write_text(json.dumps(result))
        partial.rename(self.folder / "result")
