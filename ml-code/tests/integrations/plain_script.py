"""A plain loop, before and after its port."""

import os

import torch
from torch.utils.data import DataLoader, DistributedSampler
from toy_training import Classifier, Points, device, note, save_whole

import raftgrid


def script(
    ported, dtype=torch.float32, rows=40, every=3, sgd=False, epochs=3, seed=1, delay=0, **traps
):
    """traps: `noise`, `accumulation`, `forgets`, `ddp`, and arguments of the loader."""
    torch.manual_seed(seed)
    model = Classifier(dtype, dropout=0.0 if sgd else 0.2).to(device())
    is_distributed = "RANK" in os.environ
    if is_distributed:
        torch.distributed.init_process_group("gloo")
        model = torch.nn.parallel.DistributedDataParallel(model, **traps.pop("ddp", {}))
    optimizer = (torch.optim.SGD if sgd else torch.optim.Adam)(model.parameters(), 0.05)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 2, 1.0 if sgd else 0.7)
    data = Points(rows, noise=traps.pop("noise", 0.0))
    accumulation = traps.pop("accumulation", 1)
    forgets = traps.pop("forgets", "")
    state = {}
    if ported:
        declared = None if forgets == "optimizer" else optimizer
        run = raftgrid.Run(model, declared, every=every, delay=delay, scheduler=scheduler)
        data = run.shard_of(data)
        state = {} if forgets == "best" else run.state
    syncs_at_end = traps.pop("syncs_at_end", False)
    history = state.setdefault("history", [])
    order = {"sampler": DistributedSampler(data)} if is_distributed else {"shuffle": True}
    loader = DataLoader(data, batch_size=4, **order | traps)
    for epoch in run.epochs(epochs) if ported else range(epochs):
        model.train()
        if epoch:
            scheduler.step()
        scale = 1.0 if sgd else 1 + torch.rand(())
        for index, batch in enumerate(run.batches(loader) if ported else loader):
            loss = scale * model(**batch)["loss"]
            loss.backward()
            if ((run.position if ported else index) + 1) % accumulation == 0:
                optimizer.step()
                optimizer.zero_grad()
        model.eval()
        held_out = next(iter(DataLoader(Points(32, seed=1), batch_size=32)))
        history.append(model(**held_out)["loss"].item() + epoch)
        note("evaluations.txt", history, loss.item())
        if history[-1] == min(history):
            save_whole(model, "best.pt")
    if syncs_at_end:
        run.sync()
    save_whole(model, "final.pt")
