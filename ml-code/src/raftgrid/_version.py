"""Version of this package. `raftgrid.serve` reports it to the cluster."""

__version__ = "0.1.0"
