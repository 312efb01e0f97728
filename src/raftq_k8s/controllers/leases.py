"""Keeps the module path `raftq_k8s.controllers.leases.status` of earlier releases working."""

import sys

from raftq_k8s.models import leases as status

sys.modules[f"{__name__}.status"] = status  # the way in which `os` provides `os.path`
