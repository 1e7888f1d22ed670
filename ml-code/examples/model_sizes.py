"""Prints the size and norm of a model. eval.toml gives it the model as an input."""

import os

from safetensors.numpy import load_file

import raftgrid


def main() -> None:
    job = raftgrid.init()
    model = load_file(os.path.join(os.environ["RAFTGRID_INPUTS"], "model"))
    parameters = int(sum(tensor.size for tensor in model.values()))
    norm = float(sum((tensor.astype("float64") ** 2).sum() for tensor in model.values()) ** 0.5)
    job.log("look", tensors=len(model), parameters=parameters)
    job.result({"tensors": len(model), "parameters": parameters, "norm": norm})


if __name__ == "__main__":
    main()
