"""Runs calls of Python functions on a cluster, as a `concurrent.futures.Executor`.

    with raftgrid.Executor("squares") as executor:
        print(list(executor.map(lambda x: x * x, range(1000))))

The calls and their outcomes are replicated keys. Runners are ordinary tasks that take the calls
from there. docs/internals/decisions/0076-executor.md has the design.

This file imports nothing, so that the process of the functions starts without gRPC and NumPy.
"""
