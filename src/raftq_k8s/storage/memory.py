"""Deprecated import path of `MemoryVolume`. Import the class from `raftq_k8s.storage.volume` instead."""

from raftq_k8s.util.renamed import deprecated_aliases

deprecated_aliases(__name__, {"MemoryVolume": "raftq_k8s.storage.volume.MemoryVolume"})
