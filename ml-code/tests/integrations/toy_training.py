"""The data and the network of the scripts in the tests."""

import importlib
import os
import sys

import torch
from torch import nn
from torch.distributed.checkpoint.state_dict import StateDictOptions, get_model_state_dict


class Points(torch.utils.data.Dataset):
    """With noise, it draws from the global generator, as an augmentation does."""

    def __init__(self, count, seed=0, noise=0.0):
        generator = torch.Generator().manual_seed(seed)
        self.x = torch.randn(count, 8, generator=generator)
        self.labels = (self.x[:, 0] + torch.randn(count, generator=generator) > 0).long()
        self.noise = noise

    def __len__(self):
        return len(self.x)

    def __getitem__(self, row):
        x = self.x[row] + self.noise * torch.randn(8) if self.noise else self.x[row]
        return {"x": x, "labels": self.labels[row], "row": row}


class Classifier(nn.Module):
    """Writes the rows that it trains on into rows.txt."""

    def __init__(self, dtype=torch.float32, dropout=0.2):
        super().__init__()
        layers = nn.Linear(8, 16), nn.Tanh(), nn.Dropout(dropout), nn.Linear(16, 2)
        self.layers = nn.Sequential(*layers).to(dtype)

    def forward(self, x, labels, row):
        if self.training:
            note("rows.txt", *row.tolist())
        weight = self.layers[0].weight
        scores = self.layers(x.to(weight.dtype).to(weight.device))
        return {"loss": nn.functional.cross_entropy(scores.float(), labels.to(weight.device))}


def device():
    """Returns the simulated device if `on_device` has made one, and else the CPU."""
    return torch.accelerator.current_accelerator() if "simulated_device" in sys.modules else "cpu"


def on_device(script):
    """Returns a script that runs `script` with a simulated device."""

    def run(*args, **options):
        importlib.import_module("simulated_device")
        script(*args, **options)

    return run


def is_first_rank():
    return os.environ.get("RANK", "0") == "0"


def save_whole(model, name):
    """All ranks must call it, because FSDP2 may have sharded the model."""
    whole = get_model_state_dict(model, options=StateDictOptions(full_state_dict=True))
    if is_first_rank():
        torch.save({key: tensor.cpu() for key, tensor in whole.items()}, name)


def note(name, *values):
    if not is_first_rank():
        return
    with open(name, "a") as file:
        print(*values, file=file)


def batches_of(folder):
    lines = (folder / "rows.txt").read_text().splitlines()
    return [[int(word) for word in line.split()] for line in lines]
