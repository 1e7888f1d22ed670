"""Measures the held-out loss of DiLoCo with few bits, beside float32 and a single process.

Each run trains a byte-level transformer from scratch, with AdamW and one thread. The jobs run
without a cluster, which gives the same bits. The single process makes as many steps as a shard,
with the batches of all shards at once. So all variants train on the same number of tokens.

With --pretrain, all runs fine-tune one model that was trained on other text: Python's source code.
"""

import argparse
import contextlib
import inspect
import io
import math
import multiprocessing
import os
import statistics
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from pydoc_data.topics import topics

import numpy as np
import torch
from torch import nn
from torch.nn import functional

import raftgrid

CONTEXT = 64
WIDTH = 240
HEADS = 5
LAYERS = 3
HELD_OUT_ROWS_MAX = 384
TEXT_ROWS_MIN = 16
WARMUP_FRACTION = 0.1
SINGLE = "single"
JOBS = {"float32": 32, "i4": 4, "i8": 8}
"""The bits in both directions."""
SHARED = ("shared-factors", "shared-moments")
"""Experiments in float32, in which all shards begin a round with the same state of AdamW. The first
shares only the row and column means of the second moment, and begins the first moment at zero. The
second shares the means of both moments."""


class Layer(nn.Module):
    def __init__(self):
        super().__init__()
        self.norm = nn.LayerNorm(WIDTH)
        self.attention_in = nn.Linear(WIDTH, 3 * WIDTH)
        self.attention_out = nn.Linear(WIDTH, WIDTH)
        self.mlp = nn.Sequential(
            nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 4 * WIDTH), nn.GELU(), nn.Linear(4 * WIDTH, WIDTH)
        )

    def forward(self, x):
        query, key, value = (
            self.attention_in(self.norm(x)).unflatten(2, (3, HEADS, -1)).permute(2, 0, 3, 1, 4)
        )
        attended = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.attention_out(attended.transpose(1, 2).flatten(2))
        return x + self.mlp(x)


class Transformer(nn.Module):
    def __init__(self):
        super().__init__()
        self.tokens = nn.Embedding(256, WIDTH)
        self.positions = nn.Embedding(CONTEXT, WIDTH)
        self.layers = nn.Sequential(
            *(Layer() for _ in range(LAYERS)), nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 256)
        )
        for parameter in self.parameters():
            if parameter.ndim == 2:
                nn.init.normal_(parameter, std=0.02)

    def forward(self, rows):
        """Returns the loss in nats per byte. `rows` is uint8[n, CONTEXT + 1]."""
        text = torch.from_numpy(rows).long()
        logits = self.layers(self.tokens(text[:, :-1]) + self.positions.weight)
        return functional.cross_entropy(logits.flatten(0, 1), text[:, 1:].flatten())


def load_text(path):
    """Returns the rows for training and the held-out rows."""
    if path is None:
        # The topics repeat each other. Without this, held-out text would also be training text.
        paragraphs = dict.fromkeys(
            part for topic in topics.values() for part in topic.split("\n\n")
        )
        text = "\n\n".join(paragraphs).encode()
    else:
        text = path.read_bytes()
    return split(text)


def split(text):
    count = len(text) // (CONTEXT + 1)
    if count < TEXT_ROWS_MIN:
        sys.exit(
            f"the text has {len(text)} bytes: --text needs at least {TEXT_ROWS_MIN * (CONTEXT + 1)}"
        )
    rows = np.frombuffer(text, np.uint8, count * (CONTEXT + 1)).reshape(count, -1)
    rows = rows[np.random.default_rng(0).permutation(count)]
    held_out = min(HELD_OUT_ROWS_MAX, count // 10)
    return rows[held_out:], rows[:held_out]


def inner_optimizer(model):
    return torch.optim.AdamW(model.parameters(), betas=(0.9, 0.95), fused=True)


def train_step(args, model, optimizer, number, rows):
    """Makes the step `number` of a shard. The learning rate warms up, and then follows a cosine."""
    steps = args.rounds * args.inner_steps
    warmup = min(1.0, (number + 1) / (WARMUP_FRACTION * steps))
    optimizer.param_groups[0]["lr"] = (
        args.inner_lr * warmup * (1 + math.cos(math.pi * number / steps)) / 2
    )
    optimizer.zero_grad()
    model(rows).backward()
    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()


def train_single(args, model, rows, seed):
    optimizer = inner_optimizer(model)
    random = np.random.default_rng(seed)
    steps = args.rounds * args.inner_steps
    batch = args.shards * args.batch
    epochs = [random.permutation(len(rows)) for _ in range(math.ceil(steps * batch / len(rows)))]
    for number, chosen in enumerate(np.concatenate(epochs)[: steps * batch].reshape(steps, batch)):
        train_step(args, model, optimizer, number, rows[chosen])


def pretrained(args):
    """Returns the weights after --pretrain steps of a single process."""
    torch.manual_seed(0)
    model = Transformer()
    sources = (inspect.getsource(module) for module in (argparse, inspect, statistics, os))
    settings = argparse.Namespace(
        **vars(args) | dict(rounds=1, inner_steps=args.pretrain, inner_lr=1e-3)
    )
    train_single(settings, model, split("".join(sources).encode())[0], seed=0)
    return model.state_dict()


def share_states(optimizers, variant):
    for states in zip(*(optimizer.state.values() for optimizer in optimizers)):
        first, second = (
            torch.stack([state[name] for state in states]).mean(0)
            for name in ("exp_avg", "exp_avg_sq")
        )
        if variant == "shared-factors":
            first.zero_()
            if second.ndim == 2:
                second = torch.outer(second.mean(1), second.mean(0)) / second.mean().clamp(
                    min=1e-30
                )
        for state in states:
            state["exp_avg"].copy_(first)
            state["exp_avg_sq"].copy_(second)


def train_job(args, model, rows, seed, variant, outer):
    job = raftgrid.init(rounds=args.rounds, num_shards=args.shards, seed=seed)
    job.init_model(model, outer, bits=JOBS.get(variant, 32))
    # This process computes all shards, so their optimizers need not go through `step.state`.
    optimizers = [inner_optimizer(model) for _ in range(args.shards)]
    for step in job.rounds():
        step.load(model)
        if variant in SHARED and step.shard == 0:
            share_states(optimizers, variant)
        for number in range(step.round * args.inner_steps, (step.round + 1) * args.inner_steps):
            train_step(
                args, model, optimizers[step.shard], number, rows[step.rows(len(rows), args.batch)]
            )
        step.push_delta(None, model)
    job.load_final(model)


def outer_optimizer(text):
    """Parses LR,MOMENTUM."""
    lr, momentum = map(float, text.split(","))
    return raftgrid.DiLoCo(lr, momentum) if momentum else raftgrid.SGD(lr)


def run(args, variant, outer, seed, weights):
    """Returns the held-out loss of one run."""
    start_s = time.process_time()
    torch.set_num_threads(1)
    torch.manual_seed(seed)
    model = Transformer()
    rows, held_out = load_text(args.text)
    if weights:
        model.load_state_dict(weights)
    if variant == SINGLE:
        train_single(args, model, rows, seed)
    else:
        with contextlib.redirect_stdout(io.StringIO()):  # a job prints each round
            train_job(args, model, rows, seed, variant, outer_optimizer(outer))
    with torch.no_grad():
        parts = np.array_split(held_out, math.ceil(len(held_out) / 16))
        loss = sum(model(part).item() * len(part) for part in parts) / len(held_out)
    print(
        f"{variant} {outer}, seed {seed}: {loss:.4f} after {time.process_time() - start_s:.0f} s",
        flush=True,
    )
    return loss


def options():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    variants = ["float32", "i4", SINGLE]
    outer = raftgrid.DiLoCo()
    parser.add_argument("--bin", help="ignored")
    parser.add_argument(
        "--text", type=Path, help="file with the text, instead of Python's help topics"
    )
    parser.add_argument(
        "--variants", nargs="+", choices=[*JOBS, *SHARED, SINGLE], default=variants, help="to run"
    )
    parser.add_argument(
        "--seeds", nargs="+", type=int, default=[0, 1, 2], help="each variant runs with each"
    )
    parser.add_argument("--rounds", type=int, default=10, help="syncs of a job")
    parser.add_argument("--inner-steps", type=int, default=20, help="steps of a shard in a round")
    parser.add_argument("--shards", type=int, default=4, help="each has its own AdamW")
    parser.add_argument(
        "--batch", type=int, default=4, help=f"rows of {CONTEXT} tokens in a step of a shard"
    )
    parser.add_argument(
        "--inner-lr", type=float, default=1e-3, help="highest learning rate of AdamW"
    )
    parser.add_argument(
        "--outer", nargs="+", default=[f"{outer.lr},{outer.momentum}"], help="LR,MOMENTUM of DiLoCo"
    )
    parser.add_argument("--pretrain", type=int, default=0, help="steps before the runs")
    parser.add_argument(
        "--processes", type=int, default=os.cpu_count(), help="runs at the same time"
    )
    return parser.parse_args()


def main():
    args = options()
    for name in (
        "RAFTGRID_TASK_API",
        "RAFTGRID_ROUNDS",
        "RAFTGRID_NUM_SHARDS",
        "RAFTGRID_SEED",
        "RAFTGRID_PRIVATE",
    ):
        os.environ.pop(name, None)  # it would override the flags
    os.environ["OMP_NUM_THREADS"] = "1"
    rows, held_out = load_text(args.text)
    parameters = sum(parameter.numel() for parameter in Transformer().parameters())
    trained = args.rounds * args.inner_steps * args.shards * args.batch
    print(f"Python {sys.version.split()[0]}, torch {torch.__version__}, {parameters:,} parameters")
    print(
        f"{trained * CONTEXT:,} tokens in {trained / len(rows):.2f} epochs, "
        f"{len(held_out) * CONTEXT:,} held out"
    )
    print(f"{args.shards} shards, {args.rounds} rounds of {args.inner_steps} steps", flush=True)
    weights = pretrained(args) if args.pretrain else None
    cases = [
        (variant, outer)
        for variant in args.variants
        for outer in ([""] if variant == SINGLE else args.outer)
    ]
    with ProcessPoolExecutor(args.processes, multiprocessing.get_context("spawn")) as pool:
        runs = {
            case: [pool.submit(run, args, *case, seed, weights) for seed in args.seeds]
            for case in cases
        }
    losses = {case: [future.result() for future in futures] for case, futures in runs.items()}
    print("\n| variant | outer optimizer | held-out loss | ÷ first row | loss of each seed |")
    print("|---|---|---|---|---|")
    for (variant, outer), found in losses.items():
        mean = statistics.mean(found)
        ratio = mean / statistics.mean(losses[cases[0]])
        each = ", ".join(f"{loss:.4f}" for loss in found)
        print(f"| {variant} | {outer} | {mean:.4f} | {ratio:.4f} | {each} |")


if __name__ == "__main__":
    main()
