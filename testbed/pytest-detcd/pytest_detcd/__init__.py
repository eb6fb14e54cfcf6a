"""Runs a test against its own simulated etcd cluster, with injected faults. See the fixture `detcd`."""

from .cluster import Cluster, FaultError

__all__ = ["Cluster", "FaultError"]
