"""How long tests wait before they give up, in seconds.

A timeout only ends a test that would otherwise hang. It is not an assertion about speed, so each one is generous.
"""

CONDITION_S = 60.0
"""Anything that normally takes a few seconds: an election, a new label, a route, or the start of a process."""

BEFORE_EXPIRY_S = 30.0
"""The takeover from a singleton with the longest possible lease, 60 s. That lease cannot expire in this time, so the
takeover must have had another cause."""

RECOVERY_S = 150.0
"""A rollout, or recovery from a fault. It covers the kubelet's restart back-off, the time until Kubernetes notices a
lost node, and the minute that Kubernetes' own controllers may need to reconnect to the API server."""

INSTALL_S = 180.0
"""`helm install --wait`."""

COMMAND_S = 200.0
"""kubectl, helm or raftq as a subprocess. It is longer than the timeouts that these commands are given."""

CLUSTER_TEST_S = 240.0
"""One test on a cluster, including its fixtures."""

LONG_CLUSTER_TEST_S = 600.0
"""One test on a cluster that contains several rollouts, or a fault and the recovery from it."""

IMAGE_BUILD_S = 600.0
"""Building an image and loading it into the nodes."""
