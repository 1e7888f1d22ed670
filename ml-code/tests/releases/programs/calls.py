"""Prints the result of a call of an executor. It differs each time that the call really runs."""

import uuid

import raftgrid

with raftgrid.Executor("calls", max_workers=1) as executor:
    print(executor.options(key="first").submit(uuid.uuid4).result())
