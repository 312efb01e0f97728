"""Deprecated import path of `MemoryVolume`. Import the class from `raftq_k8s.storage.volume` instead."""

from raftq_k8s.renamed import keep_earlier_names

keep_earlier_names(__name__, {"MemoryVolume": "raftq_k8s.storage.volume.MemoryVolume"})
