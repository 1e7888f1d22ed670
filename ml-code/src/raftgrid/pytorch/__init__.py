"""Trains a PyTorch loop in the rounds of a job (decision 0071).

A process computes one shard, and only runs forward. A new process starts from a stored state that
the script has declared.
"""

from ._run import Run

__all__ = ["Run"]
