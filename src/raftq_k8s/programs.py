"""Keeps the module path `raftq_k8s.programs.election_status` of earlier releases working."""

import sys

from raftq_k8s.models import elections as election_status

sys.modules[f"{__name__}.election_status"] = election_status  # the way in which `os` provides `os.path`
