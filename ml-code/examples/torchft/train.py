"""One replica group of a torchft job, on the CPU. Nothing in it knows raftgrid.

workerd lighthouse --name example --min-replicas 2 -- python train.py --group 0
workerd lighthouse --name example --min-replicas 2 -- python train.py --group 1
"""

import argparse
import hashlib

import torch
import torchft


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--group", type=int, required=True, help="number of this replica group")
    parser.add_argument("--steps", type=int, default=500)
    parser.add_argument("--host", default="127.0.0.1", help="where the other groups reach this one")
    args = parser.parse_args()

    torch.set_num_threads(1)
    torch.manual_seed(args.group)
    model = torch.nn.Sequential(torch.nn.Linear(8, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))
    adam = torch.optim.Adam(model.parameters(), lr=0.01)

    def load_state_dict(state):
        model.load_state_dict(state["model"])
        adam.load_state_dict(state["adam"])

    # A group of several processes gets its store, its ranks and its size from torchrun instead.
    store = torch.distributed.TCPStore(args.host, 0, is_master=True, wait_for_workers=False)
    manager = torchft.Manager(
        pg=torchft.ProcessGroupGloo(),
        load_state_dict=load_state_dict,
        state_dict=lambda: {"model": model.state_dict(), "adam": adam.state_dict()},
        min_replica_size=1,
        replica_id=f"group-{args.group}",
        rank=0,
        world_size=1,
        store_addr=args.host,
        store_port=store.port,
        hostname=args.host,
    )
    parallel = torchft.DistributedDataParallel(manager, model)
    optimizer = torchft.Optimizer(manager, adam)

    failed = 0
    while manager.current_step() < args.steps:
        inputs = torch.randn(64, 8)
        optimizer.zero_grad()  # asks the lighthouse for a quorum
        loss = torch.nn.functional.mse_loss(parallel(inputs), inputs.sum(dim=1, keepdim=True).sin())
        loss.backward()
        step = manager.current_step()
        optimizer.step()
        failed += manager.current_step() == step
        if manager.current_step() % 50 == 0:
            print(
                f"step {manager.current_step()}: "
                f"loss {loss.item():.4f}, {manager.num_participants()} groups"
            )

    weights = torch.nn.utils.parameters_to_vector(model.parameters()).tolist()
    print(f"failed steps: {failed}, sha256: {hashlib.sha256(repr(weights).encode()).hexdigest()}")
    manager.shutdown()


if __name__ == "__main__":
    main()
