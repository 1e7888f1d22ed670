"""Calls the replicas of a cluster. Only `artifacts` and `crc32c` need NumPy."""
