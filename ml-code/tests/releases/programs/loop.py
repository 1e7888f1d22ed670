"""A training with `raftgrid.Run`."""

from exact import ROWS, Line, optimizer_of
from stumble import stumble
from torch.utils.data import DataLoader

import raftgrid

model = Line()
optimizer = optimizer_of(model)
run = raftgrid.Run(model, optimizer, every=2)
loader = DataLoader(run.shard_of(ROWS), batch_size=1)
for epoch in run.epochs(3):
    for number, batch in enumerate(run.batches(loader)):
        stumble((epoch, number) == (1, 3))
        optimizer.zero_grad()
        model(**batch)["loss"].backward()
        optimizer.step()
