"""Trains a convolutional network in PyTorch to read handwritten digits, with batch norms and a
DataLoader.

Alone, and on a cluster::

    python digits_torch.py
    gridctl train digits_torch.py --name torch --shards 4 --trainers 2 --rounds 12 --watch

The data are 1,797 images of 8 x 8 pixels from scikit-learn. Every fifth one is for the test. In
each round, every shard trains the model for one epoch on its own images with `torch.optim`. The
next model is the mean of the shards' models, with their running means and variances.
"""

import argparse

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader, Dataset, Subset

import raftgrid


class Digits(Dataset):
    """Images (float32[1, 8, 8], 0 to 1) and their labels, from 0 to 9."""

    def __init__(self) -> None:
        digits = load_digits()
        self.images = torch.tensor(digits.images, dtype=torch.float32).unsqueeze(1) / 16
        self.labels = torch.tensor(digits.target)

    def __len__(self) -> int:
        return len(self.labels)

    def __getitem__(self, index: int):
        return self.images[index], self.labels[index]


def make_model() -> nn.Module:
    return nn.Sequential(
        nn.Conv2d(1, 16, 3, padding=1, bias=False),
        nn.BatchNorm2d(16),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Conv2d(16, 32, 3, padding=1, bias=False),
        nn.BatchNorm2d(32),
        nn.ReLU(),
        nn.MaxPool2d(2),
        nn.Flatten(),
        nn.Linear(128, 10),
    )


def train_epoch(model: nn.Module, loader: DataLoader, learning_rate: float) -> float:
    """Returns the mean loss."""
    model.train()
    optimizer = torch.optim.SGD(model.parameters(), lr=learning_rate, momentum=0.9)
    total = 0.0
    for images, labels in loader:
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(images), labels)
        loss.backward()
        optimizer.step()
        total += loss.item() * len(labels)
    return total / len(loader.dataset)


@torch.no_grad()
def accuracy(model: nn.Module, loader: DataLoader) -> float:
    """Returns the share of images, 0 to 1, that the model reads correctly."""
    model.eval()
    right = sum((model(images).argmax(dim=1) == labels).sum().item() for images, labels in loader)
    return right / len(loader.dataset)


def main() -> None:
    parser = argparse.ArgumentParser(
        description="train a convolutional network in PyTorch on handwritten digits"
    )
    parser.add_argument("--learning-rate", type=float, default=0.05)
    parser.add_argument("--batch", type=int, default=32)
    parser.add_argument("--loaders", type=int, default=2, help="processes that load the images")
    parser.add_argument("--rounds", type=int, default=12, help="without a cluster only")
    parser.add_argument("--shards", type=int, default=4, help="without a cluster only")
    args = parser.parse_args()

    digits = Digits()
    train_rows = [row for row in range(len(digits)) if row % 5 != 0]
    test = DataLoader(Subset(digits, range(0, len(digits), 5)), batch_size=256)

    job = raftgrid.init(rounds=args.rounds, num_shards=args.shards)
    torch.manual_seed(job.seed)  # every trainer makes the same first model
    model = make_model()
    job.init_model(model, optimizer=raftgrid.FedAvg())
    for step in job.rounds():
        step.load(model)
        # One shard evaluates the model of this round.
        metrics = {"test_accuracy": accuracy(model, test)} if step.shard == 0 else {}
        own = Subset(digits, train_rows[step.shard :: step.num_shards])
        order = torch.Generator().manual_seed(step.seed)
        loader = DataLoader(
            own, args.batch, shuffle=True, num_workers=args.loaders, generator=order
        )
        metrics["loss"] = train_epoch(model, loader, args.learning_rate)
        step.push_delta(None, model, weight=len(own), metrics=metrics)

    job.load_final(model)
    found = accuracy(model, test)
    job.log("test accuracy", percent=f"{100 * found:.2f}", rows=len(test.dataset))
    job.log("model", sha256=job.model_sha256)
    job.result({"test_accuracy": found, "test_rows": len(test.dataset)})


if __name__ == "__main__":
    main()
