"""A plain PyTorch loop as a train job. Alone, and on a cluster::

python plain.py
gridctl train plain.py --name plain --shards 4 --trainers 2 --rounds 20 --watch
"""

import torch
from common import BATCH, OUTER, RATE, TinyTransformer, load_text, options, report
from torch.utils.data import DataLoader

import raftgrid

args = options()
job = raftgrid.init(rounds=20, num_shards=4)  # the numbers count only without a cluster
device = "cuda" if torch.cuda.is_available() else "cpu"
torch.manual_seed(job.seed)  # every trainer makes the same first model
model = TinyTransformer().to(device)
train, test = load_text()
loader = DataLoader(train, batch_size=BATCH, shuffle=True)
optimizer = torch.optim.AdamW(model.parameters(), lr=RATE)
updates = job.num_rounds * (args.every if args.mode == "diloco" else 1)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, updates)

if args.mode == "diloco":
    run = raftgrid.DiLoCo(
        model, optimizer, every=args.every, outer=OUTER, keep=[scheduler], job=job
    )
else:
    run = raftgrid.DataParallel(model, optimizer, keep=[scheduler], job=job)

with run:
    for text in run.batches(loader):  # until the job ends
        loss = model(text.to(device))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        scheduler.step()
        run.log(loss=loss)

model.eval()
with torch.no_grad():
    report(job, model(test.to(device)).item())
