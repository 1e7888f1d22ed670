"""The tasks of `block_product.toml`: a matrix product in blocks, C = A·B.

A task writes its blocks into its folder. The job file names them as `outputs` of this task, and as
`inputs` of later ones. The cluster stores them in between, so they outlive their worker.

The elements are small whole numbers. So all sums are exact, and the check allows no difference.
"""

import os
import sys
from pathlib import Path

import numpy as np

import raftgrid

ELEMENT_MAX = 8


def load(name: str) -> np.ndarray:
    """Returns the block that the job file names in `inputs`."""
    return np.load(Path(os.environ["RAFTGRID_INPUTS"]) / name)


def split(job: raftgrid.Job) -> None:
    """Makes two random square matrices, and cuts A into halves by rows and B by columns."""
    n = job.config["n"]
    rng = np.random.default_rng(job.config["seed"])
    a, b = rng.integers(-ELEMENT_MAX, ELEMENT_MAX, size=(2, n, n), endpoint=True).astype(np.float64)
    for half in (0, 1):
        np.save(f"a{half}.npy", np.array_split(a, 2, axis=0)[half])
        np.save(f"b{half}.npy", np.array_split(b, 2, axis=1)[half])


def multiply(job: raftgrid.Job) -> None:
    np.save("c.npy", load("a") @ load("b"))


def check(job: raftgrid.Job) -> None:
    """Assembles C, and compares it with the product of the whole matrices."""
    c = np.block([[load("c00"), load("c01")], [load("c10"), load("c11")]])
    a = np.vstack([load("a0"), load("a1")])
    b = np.hstack([load("b0"), load("b1")])
    if not np.array_equal(c, a @ b):
        raise SystemExit("the blocks differ from the product of the whole matrices")
    job.result({"equal": True, "shape": list(c.shape)})


if __name__ == "__main__":
    {"split": split, "multiply": multiply, "check": check}[sys.argv[1]](raftgrid.init())
