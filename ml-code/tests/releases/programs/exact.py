"""A model whose arithmetic is exact, so it has the same bits on every processor."""

import torch

ROWS = [{"x": torch.tensor([float(row), 1.0, float(row % 3)])} for row in range(8)]


class Line(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.w = torch.nn.Parameter(torch.zeros(3))

    def forward(self, x):
        return {"loss": (self.w * x).sum()}


def optimizer_of(model):
    """Its momentum is in the state of the shard."""
    return torch.optim.SGD(model.parameters(), lr=0.5, momentum=0.5)
