"""DP-SGD with Opacus. The result has the rows and the noise of each step."""

import torch
from opacus import PrivacyEngine
from torch.utils.data import DataLoader, TensorDataset

import raftgrid

ROWS = 256
BATCH = 64


def train(job):
    torch.manual_seed(job.seed)
    model = torch.nn.Linear(8, 1, bias=False)
    # The features are 0, so a gradient is only noise.
    data = TensorDataset(torch.zeros(ROWS, 8), torch.arange(ROWS))
    private, optimizer, loader = PrivacyEngine().make_private(
        module=model,
        optimizer=torch.optim.SGD(model.parameters(), lr=0.1),
        data_loader=DataLoader(data, batch_size=BATCH),
        noise_multiplier=1.0,
        max_grad_norm=1.0,
    )
    job.init_model(model, raftgrid.SGD(lr=0.1))
    drawn = {"rows": [], "noise": []}
    for step in job.rounds():
        step.load(model)
        optimizer.zero_grad()
        features, rows = next(iter(loader))
        private(features).mean().backward()
        optimizer.pre_step()  # clips and adds the noise
        drawn["rows"].append(rows.tolist())
        drawn["noise"].append(model.weight.grad[0].tolist())
        step.push(model, weight=BATCH)
    return drawn


if __name__ == "__main__":
    job = raftgrid.init()
    job.result(train(job))
