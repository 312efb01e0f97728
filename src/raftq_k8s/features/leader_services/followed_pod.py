"""Finds the pod that a workload has elected as its leader. This implements the annotation `raftq.io/follow`.

That pod holds a Kubernetes Lease, runs the program of a singleton, or responds to an HTTP check with status 200.
"""

from collections.abc import Collection, Mapping
from typing import Final

import aiohttp

from raftq_k8s.features.leader_services.candidates import CandidatePod
from raftq_k8s.features.leader_services.definition import FOLLOW_ANNOTATION, FollowHttp
from raftq_k8s.kube.objects import Lease, Uid
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.util.application_session import create_application_session
from raftq_k8s.util.control_loop import all_completed
from raftq_k8s.util.host_port import join_address

CHECK_S: Final = 1.0
"""Seconds between the HTTP checks that ask each pod whether it is the workload's leader.

Also the timeout of each request.
"""


def holder(identity: str, listed: Mapping[Uid, CandidatePod]) -> Uid | None:
    """Return the pod in `listed` that a Lease's `holderIdentity` refers to, or `None` if there is no such pod.

    The identity is the pod's name, optionally followed by `_` and a random suffix, as client-go writes it.
    """
    name = identity.partition("_")[0]
    return next((uid for uid, each in listed.items() if each.pod.name == name), None)


def election_holder(start: ElectionStarting | None, listed: Mapping[Uid, CandidatePod]) -> Uid | None:
    """Return the pod in `listed` that runs the singleton's program, or `None` if there is no such pod."""
    uid = Uid(start.container.partition("/")[0]) if start is not None else None
    if uid in listed:
        return uid
    return next((each for each, pod in listed.items() if start is not None and pod.pod.name == start.pod), None)


async def answering(check: FollowHttp, listed: Mapping[Uid, CandidatePod]) -> set[Uid]:
    """Send the GET request `check` to every pod in `listed`. Return the pods that respond with status 200."""
    found: set[Uid] = set()

    async def poll(session: aiohttp.ClientSession, uid: Uid, candidate: CandidatePod) -> None:
        address = next(iter(candidate.addresses.values()))
        url = f"{check.scheme}://{join_address(address, check.port)}{check.path}"
        try:
            async with session.get(url, allow_redirects=False) as response:
                if response.status == 200:
                    found.add(uid)
        except (TimeoutError, aiohttp.ClientError, OSError):
            pass

    async with create_application_session(tls=None, timeout_s=CHECK_S) as session:
        await all_completed(poll(session, uid, each) for uid, each in listed.items())
    return found


def describe_holder(name: str, lease: Lease | None, source: str) -> str:
    """Return the error message for a leader Service that follows a Lease but cannot find the holder's pod."""
    if lease is None:
        return (
            f"there is no Lease {name} in this namespace: start the program that creates it, or correct the "
            f"annotation {FOLLOW_ANNOTATION}"
        )
    if not lease.spec.holder_identity:
        return f"cannot determine the workload's leader, because the Lease {name} has no holder"
    return (
        f"the holder of the Lease {name}, {lease.spec.holder_identity[:100]!r}, is not a pod of the Service {source}. "
        "If that pod was deleted, wait for a new holder. Otherwise, check that the Service selects the pod, and that "
        "the program uses its pod name as the holder identity"
    )


def describe_election(name: str, start: ElectionStarting | None, source: str, agents_namespace: str) -> str:
    """Return the error message for a leader Service that follows a singleton but cannot find the singleton's pod."""
    if start is None:
        return (
            f"cannot determine the workload's leader, because the agents know of no running singleton {name} in this "
            f"namespace: for details, run raftq --namespace {agents_namespace} elections"
        )
    return (
        f"cannot route to the singleton {name}, because its pod {start.pod} is not an endpoint of the Service {source}"
    )


def describe_answers(check: FollowHttp, pods: Collection[str], source: str) -> str | None:
    """Return an error message unless exactly one pod claims over HTTP to be the workload's leader.

    `pods` contains the names of the pods that responded with status 200.
    """
    if len(pods) == 1:
        return None
    target = f"{check.scheme}:{check.port}{check.path}"
    if pods:
        return (
            f"cannot determine the workload's leader, because several pods respond to {target} with status 200: "
            f"{', '.join(sorted(pods))}"
        )
    return (
        f"cannot determine the workload's leader, because no pod of the Service {source} responds to {target} with "
        "status 200"
    )
