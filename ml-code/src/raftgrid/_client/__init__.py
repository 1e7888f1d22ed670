"""Calls the replicas of a cluster."""
