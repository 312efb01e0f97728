"""The names that the Helm chart gives to the Kubernetes objects that the agents use.

The parameter `release` is the name of the StatefulSet, which is also the name of each pod without its ordinal.
"""


def leader_service(release: str) -> str:
    return f"{release}-leader"


def direct_leader_service(release: str) -> str:
    return f"{release}-leader-direct"


def bootstrap_record(release: str) -> str:
    return f"{release}-bootstrap"


def auth_secret(release: str) -> str:
    return f"{release}-auth"
