"""A plain PyTorch loop as a train job. Alone, and on a cluster::

python plain.py
gridctl train plain.py --shards 2 --watch
"""

import torch
from common import BATCH, RATE, TinyTransformer, load_text
from torch.utils.data import DataLoader

import raftgrid

device = "cuda" if torch.cuda.is_available() else "cpu"
torch.manual_seed(0)
model = TinyTransformer().to(device)
train, test = load_text()
optimizer = torch.optim.AdamW(model.parameters(), lr=RATE)
run = raftgrid.Run(model, optimizer)
loader = DataLoader(run.shard_of(train), batch_size=BATCH, shuffle=True)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, len(loader))
run.declare(scheduler=scheduler)

for text in run.batches(loader):
    loss = model(text.to(device))
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    scheduler.step()
    run.record(loss=loss)

model.eval()
with torch.no_grad():
    raftgrid.init().result({"test_loss": model(test.to(device)).item()})
