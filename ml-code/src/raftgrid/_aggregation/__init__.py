"""Makes the next model from the gradients of a round in NumPy, for jobs without a cluster.

The crate `aggregation` computes the same bits. `tests/golden` has examples for both.
"""
