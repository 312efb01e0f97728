"""Builds the status of an election for users: its holder, its standbys, and a description of any problem."""

import math
from collections.abc import Iterator, Mapping, Sequence

from raftq_k8s.features.lease import LONGEST_LEASE, RaftView
from raftq_k8s.features.singletons.coordinator import USUAL_LEASE, ElectionCoordinator, WaitingCandidate, next_candidate
from raftq_k8s.features.singletons.trials import Trials, outcome_of, revision_of
from raftq_k8s.raft.types import Milliseconds
from raftq_k8s.release import VERSION, version_order
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.state.elections import ElectionTable
from raftq_k8s.status.elections import SILENT_MS, ElectionStatus, TrialStatus
from raftq_k8s.util.timestamp import rfc3339


def describe(
    coordinator: ElectionCoordinator, raft: RaftView, table: ElectionTable, name: str, wrappers: Mapping[bytes, str]
) -> ElectionStatus:
    """Return the status of an election. `name` includes the namespace. Call this only on the Raft leader.

    `wrappers` contains the raftq version of each candidate, by key digest.
    """
    holder = table.holders.get(name)
    election = coordinator.elections.get(name)
    trials = coordinator.trials(table, name)
    waiting = [] if election is None else list(_in_order(election.waiting, election.last_pod, trials))
    namespace, _, short_name = name.rpartition("/")
    everyone = {each.candidate.key_digest: each.candidate.pod for each in waiting}
    if holder is None:
        next_lease = waiting[0].candidate.stops_within_ms if waiting else USUAL_LEASE
        return ElectionStatus(
            namespace,
            short_name,
            holder=None,
            runs=False,
            token=None,
            since=None,
            waiting=_pods(waiting),
            stops_within_ms=None,
            problem=_describe_wait(coordinator.may_start_at(raft, table, name, next_lease) - raft.now),
            earlier_wrappers=_earlier_wrappers(everyone, wrappers),
            trials=_describe_trials(trials, _pods(waiting)),
        )
    has_ended = coordinator.has_ended(raft, table, name)
    silent_ms = coordinator.silent_ms(raft, name)
    keeps = holder.stops_within_ms > LONGEST_LEASE
    return ElectionStatus(
        namespace,
        short_name,
        holder.pod,
        runs=not has_ended,
        token=holder.token,
        since=rfc3339(holder.started_at),
        waiting=_pods(waiting),
        stops_within_ms=None if keeps else holder.stops_within_ms,
        problem=_describe_problem(holder, waiting, has_ended=has_ended, lost_ms=silent_ms if keeps else 0.0)
        or _describe_failed_trial(trials, (holder.pod, *_pods(waiting))),
        silent_ms=silent_ms,
        earlier_wrappers=_earlier_wrappers({holder.key_digest: holder.pod, **everyone}, wrappers),
        trials=_describe_trials(trials, (holder.pod, *_pods(waiting))),
    )


def _describe_trials(trials: Trials, pods: Sequence[str]) -> tuple[TrialStatus, ...]:
    present = set(map(revision_of, pods))
    return tuple(TrialStatus(each.revision, each.outcome) for each in trials if each.revision in present)


def _describe_failed_trial(trials: Trials, pods: Sequence[str]) -> str | None:
    for pod in pods:
        if outcome_of(trials, pod) == "failed":
            return (
                f"the revision {revision_of(pod)} has failed its trial, so its pods stay unready. Check the logs of "
                f"its pods, such as {pod}. Then deploy a fix, or roll back to a revision that also uses raftq run. "
                "If the cause was temporary, run kubectl rollout restart to try again"
            )
    return None


def _earlier_wrappers(pods: Mapping[bytes, str], wrappers: Mapping[bytes, str]) -> tuple[str, ...]:
    limit = version_order(VERSION)
    return tuple(pod for key, pod in pods.items() if key in wrappers and version_order(wrappers[key]) < limit)


def _describe_wait(left_ms: Milliseconds) -> str:
    """Return the status message for an election without a holder. `left_ms` is the time until one may be chosen."""
    if left_ms <= 0:
        return "the singleton is not running, but is about to start"
    return (
        f"the singleton cannot start for another {math.ceil(left_ms / 1000)} s: a new, recovered or restored raftq "
        "cluster waits for a fixed time, in case an instance from an earlier cluster is still running"
    )


def _pods(waiting: Sequence[WaitingCandidate]) -> tuple[str, ...]:
    return tuple(each.candidate.pod for each in waiting)


def _in_order(waiting: Sequence[WaitingCandidate], last_pod: str | None, trials: Trials) -> Iterator[WaitingCandidate]:
    """Yield the waiting candidates in the order in which they would take over."""
    left = list(waiting)
    while (chosen := next_candidate(left, last_pod, tried=trials)) is not None:
        left.remove(chosen)
        yield chosen


def _describe_problem(
    holder: ElectionStarting, waiting: Sequence[WaitingCandidate], *, has_ended: bool, lost_ms: Milliseconds
) -> str | None:
    """Describe the problem with an election that has a holder, or return `None` if there is none.

    `lost_ms` is the time since the last lease renewal if the holder uses `--on-outage keep`, and 0 otherwise.
    """
    if has_ended:
        return f"the singleton's lease in {holder.pod} has expired, and there is no standby to take over"
    if lost_ms >= SILENT_MS:
        name = holder.election
        return (
            f"{holder.pod} has not renewed its lease for {lost_ms / 1000:.0f} s, but its program may still be "
            "running because it uses --on-outage keep. When you are sure that the program has stopped, let a standby "
            f"start by running raftq elections release {name} (with a kubeconfig, run raftq --namespace "
            f"AGENTS_NAMESPACE elections release {name})"
        )
    return find_conflict(holder, waiting)


def find_conflict(holder: ElectionStarting, waiting: Sequence[WaitingCandidate]) -> str | None:
    """Return a warning if pods of different workloads appear to share this election, or `None` otherwise."""
    if "/" not in holder.election:
        return None  # outside Kubernetes, host names do not identify a workload
    workloads = {_workload_of(pod) for pod in (holder.pod, *_pods(waiting))}
    if len(workloads) > 1:
        return (
            f"pods of {len(workloads)} workloads appear to be candidates in this election: give each workload its own "
            "election name (in --election or Client.lead)"
        )
    return None


def _workload_of(pod: str) -> str:
    """Guess a pod's workload from the pod's name, which a Deployment builds as `WORKLOAD-HASH-SUFFIX`."""
    return revision_of(pod).rpartition("-")[0]
