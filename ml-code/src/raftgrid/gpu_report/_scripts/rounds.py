"""A script with `job.rounds()`. The cluster runs the optimizer."""

import raftgrid
from raftgrid.gpu_report._scripts.workload import Workload


def main() -> None:
    work = Workload()
    model = work.model()
    job = raftgrid.init()
    job.init_model(model, optimizer=raftgrid.Adam(lr=0.001))
    for step in job.rounds():
        step.load(model)
        work.backward(model, step.round, step.shard)
        step.push(model)
    job.load_final(model)
    work.finish(model)


if __name__ == "__main__":
    main()
