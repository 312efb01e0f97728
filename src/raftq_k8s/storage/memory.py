"""Keeps the former import path of `MemoryVolume` working. The class is now in `volume.py`."""

from raftq_k8s.renamed import keep_earlier_names

keep_earlier_names(__name__, {"MemoryVolume": "raftq_k8s.storage.volume.MemoryVolume"})
