"""Competes for a Kubernetes Lease with client-go's default timeouts: `candidate.py NAMESPACE LEASE`."""

import os
import sys
import uuid

from kubernetes import config
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.leaselock import LeaseLock

config.load_incluster_config()
lock = LeaseLock(sys.argv[2], sys.argv[1], f"{os.environ['HOSTNAME']}_{uuid.uuid4()}")
leaderelection.LeaderElection(electionconfig.Config(lock, 15, 10, 2, lambda: None, lambda: os._exit(1))).run()
