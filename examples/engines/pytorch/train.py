"""Fits one weight with DistributedDataParallel. Runs with torchrun or with plain python."""

import sys

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
rank, size = dist.get_rank(), dist.get_world_size()
if rank == 1 and "fail" in sys.argv:
    sys.exit("input is missing")

model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1, bias=False))
optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
# Each rank has its own target, and their mean is 42.
target = 42 + 2 * rank - (size - 1)
for _ in range(30):
    optimizer.zero_grad()
    (model(torch.ones(1)) - target).square().backward()
    optimizer.step()

if rank == 0:
    print(f"result: {model.module.weight.item():.0f} from {size} members")
dist.barrier()
dist.destroy_process_group()
