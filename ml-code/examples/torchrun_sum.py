"""Sums the ranks of all processes with torch.distributed. It is the script of `torchrun.toml`."""

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
rank = dist.get_rank()
world = dist.get_world_size()
value = torch.tensor([float(rank)])
dist.all_reduce(value)
assert value.item() == world * (world - 1) / 2, value
print(f"rank {rank} of {world}: the sum of all ranks is {value.item():.0f}")
dist.destroy_process_group()
