"""Decides how to update a Deployment that already uses `raftq run`: to TLS or a new CA, to trials, or to new options.

The old and the new pods take part in the same election, so an ordinary rollout is safe. For that reason, a Deployment
is changed only if its `--server` already names the selected Helm release. An update never replaces `https` with `http`.
This module performs no I/O.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftq_k8s.cli.optional.adopt import agents_ca, readiness
from raftq_k8s.cli.optional.adopt.injection import (
    DERIVED,
    AgentsInfo,
    agents_of,
    eviction_patch,
    image_of,
    read_record,
    trial_option,
    with_recorded_probes,
)
from raftq_k8s.cli.optional.adopt.patches import Manifest, combine, merge
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.adopt.probes import PROBES, describe_probes, health_check, probes_option
from raftq_k8s.cli.optional.wrapper_options import Option, find_wrapped, read_options, with_option, with_options
from raftq_k8s.release import OLDEST_SUPPORTED
from raftq_k8s.util.agent_address import uses_tls
from raftq_k8s.wrapper.election_client import ELECTION_NAME
from raftq_k8s.wrapper.trial import DEFAULT_TRIAL_S

_STOP_FIRST: Final = (
    "Before you change --election or point --server at other agents, scale the Deployment to 0 and wait until its pods "
    "have terminated. Otherwise the program could run in an old pod and a new pod at the same time."
)
_KEEP_NOTE: Final = (
    "With --on-outage keep, there is no automatic failover if the program's node is lost or reboots: the program stays "
    "down until you intervene (see docs/optional/wrapper.md#keep-running-during-an-outage). The agents also need the "
    "permission to watch the pods in this namespace, which the Helm value rbac.singletonNamespaces grants."
)


def has_keep(options: Sequence[Option]) -> bool:
    """Return whether these options of `raftq run` include `--on-outage keep`."""
    return dict(options).get("--on-outage", "").strip().lower() == "keep"


class OutageChoice(NamedTuple):
    """The values of `--lease` and `--on-outage`. `None` leaves the wrapper's option as it is.

    The wrapper rejects `--lease` together with `--on-outage keep`, so the two options are always changed together.
    """

    lease_s: float | None = None
    keeps: bool | None = None

    @property
    def is_given(self) -> bool:
        return self != UNCHANGED

    @property
    def notes(self) -> tuple[str, ...]:
        """What the user must know before confirming this choice."""
        return (_KEEP_NOTE,) if self.keeps else ()

    def apply_to(self, options: list[Option]) -> list[Option]:
        """Return the options of `raftq run` after this choice. Raises `CannotAdopt` if they would conflict."""
        if self.keeps:
            return with_option([each for each in options if each.name != "--lease"], "--on-outage", "keep")
        if self.keeps is False:
            options = [each for each in options if each.name != "--on-outage"]
        if self.lease_s is None:
            return options
        if has_keep(options):
            raise CannotAdopt(
                "the singleton uses --on-outage keep, whose lease never expires: to set --lease, add --on-outage stop"
            )
        return with_option(options, "--lease", f"{self.lease_s:g}")


UNCHANGED: Final = OutageChoice()


class Update(NamedTuple):
    container: str
    patch: Manifest
    """The patch for the Deployment. It is empty if there is nothing that `raftq adopt` can update."""
    notes: tuple[str, ...]
    keeps: bool
    """Whether the singleton uses `--on-outage keep` after the update."""


class _Change(NamedTuple):
    options: list[Option]
    """All options of `raftq run` after the change."""
    patch: Manifest
    """The patch for the Deployment's `spec`, without the options."""
    notes: tuple[str, ...] = ()


def plan_update(
    deployment: Manifest,
    agents: AgentsInfo,
    stop_signal: str = "",
    trial_s: float | None = None,
    outage: OutageChoice = UNCHANGED,
    *,
    has_room_for_port: bool = True,
) -> Update:
    """Plan the update of a Deployment that uses `raftq run`. Raises `CannotAdopt` or `InvalidRecord`.

    An empty `stop_signal`, or a `trial_s` of `None`, leaves that option as it is. `has_room_for_port` is whether
    all pods can open the wrapper's readiness port.
    """
    template = deployment["spec"]["template"]
    container = find_wrapped(template["spec"])
    assert container is not None
    present = read_options(container)
    if not _uses_agents(container, agents):
        note = (
            "The Deployment was not updated. For an update, raftq run must have exactly one --server, which must point "
            f"to the agents at {agents.server}. If the singleton uses other agents, select them with --namespace and "
            f"--release. Otherwise, check the options and the CA certificate of raftq run by hand. {_STOP_FIRST}"
        )
        is_due = agents.has_tls or stop_signal or trial_s is not None or outage.is_given
        return Update(container["name"], {}, (note,) if is_due else (), has_keep(present))
    tls = _plan_tls(template, container, agents, present)
    if has_room_for_port or "--readiness-port" in dict(present):
        trials = _plan_trials(deployment, container, tls.options, trial_s)
    else:
        note = (
            "With hostNetwork on a single node, both pods would need the same port for the readiness probe of raftq "
            "run, so that probe was not added. Without it, a rollout will not stop if the new revision is broken. To "
            "add the probe, let the pods run on more nodes, and run raftq adopt again."
        )
        trials = _Change(tls.options, {}, (note,))
    options = with_option(trials.options, "--stop-signal", stop_signal) if stop_signal else trials.options
    options = outage.apply_to(options)
    patch = combine(tls.patch, trials.patch)
    notes = [*tls.notes, *trials.notes, *outage.notes]
    if options != present:
        patch = combine(patch, _pod_patch(containers=[{"name": container["name"], **with_options(container, options)}]))
        # The pods may still copy an older wrapper, which may reject these options.
        if _copies_wrapper(template):
            patch = combine(patch, _pod_patch(initContainers=[{"name": "raftq", **image_of(agents)}]))
        else:
            notes.append(
                "The pods have no init container named raftq, so raftq run itself is not updated. Make sure that it "
                f"has version {OLDEST_SUPPORTED} or later."
            )
    if patch and not ELECTION_NAME.fullmatch(dict(present).get("--election", "")):
        patch = {}
        notes = [
            "The Deployment was not updated, because raftq run has no --election with a fixed name, which raftq adopt "
            "needs to verify an update. Change the options of raftq run by hand. The agents' URL is "
            f"{agents.server}. {_STOP_FIRST}"
        ]
    return Update(
        container["name"], {"spec": patch} if patch else {}, tuple(notes), has_keep(options if patch else present)
    )


def _pod_patch(**fields: list[Manifest]) -> Manifest:
    return {"template": {"spec": fields}}


def _copies_wrapper(template: Manifest) -> bool:
    return any(each["name"] == "raftq" for each in template["spec"].get("initContainers") or ())


# --------------------------------------------------------------------------------------------------------------- trials


def _plan_trials(deployment: Manifest, container: Manifest, options: list[Option], trial_s: float | None) -> _Change:
    """Plan to add the wrapper's readiness probe if it is missing, and to set `--trial` unless `trial_s` is `None`."""
    if "--election" not in dict(options):
        return _Change(options, {}, () if trial_s is None else ("--trial was not set, because it needs --election.",))
    change = _Change(options, {})
    if "--readiness-port" not in dict(options):
        if (obstacle := _find_trial_obstacle(deployment, container, is_requested=trial_s is not None)) is not None:
            return _Change(options, {}, (obstacle,))
        change = _plan_readiness(deployment, container, options)
    if trial_s is not None:
        change = change._replace(options=with_option(change.options, *trial_option(trial_s)))
    if change.options == options:
        return change
    patch = change.patch | readiness.deadline_patch(deployment["spec"], dict(change.options))
    return _Change(change.options, patch, (*change.notes, *_describe_strategy(deployment["spec"])))


def _find_trial_obstacle(deployment: Manifest, container: Manifest, *, is_requested: bool) -> str | None:
    """Return a note if the wrapper's readiness probe cannot be added, or if adding it needs an explicit `--trial`."""
    risk = "A rollout will not stop if the new revision is broken, because raftq run serves no readiness probe."
    if container.get("readinessProbe") and not readiness.has_wrapper_probe(container):
        return (
            f"{risk} That probe was not added, because the container has its own. Move the container's readiness probe "
            f"into the option --probes of raftq run, and then run raftq adopt with --trial {DEFAULT_TRIAL_S:g}."
        )
    if is_requested or (read_record(deployment) is not None and _copies_wrapper(deployment["spec"]["template"])):
        return None
    return (
        f"{risk} To add that probe and test each new revision for {DEFAULT_TRIAL_S:g} seconds, run raftq adopt with "
        f"--trial {DEFAULT_TRIAL_S:g}."
    )


def _plan_readiness(deployment: Manifest, container: Manifest, options: list[Option]) -> _Change:
    """Plan to add the wrapper's readiness probe, and to give the wrapper the probes from before the adoption."""
    template = deployment["spec"]["template"]
    record = read_record(deployment)
    plain = merge(container, readiness.removal_patch(container))
    former = with_recorded_probes(plain, record)
    # A probe that the user has added since the adoption stays with the kubelet, and replaces the recorded one.
    probed = {field: value for field, value in former.items() if field not in PROBES or field not in plain}
    others = [each for each in template["spec"]["containers"] if each is not container]
    port = readiness.choose_port(template["spec"] | {"containers": [*others, plain, former]})
    added = [Option("--readiness-port", str(port))]
    notes = [
        "With this update, each rollout first moves the program to one new pod, where it must stay healthy for the "
        "time set by --trial. If it does not, the program returns to an old pod, and the rollout stops."
    ]
    generated = [("--health-check", health_check(former)), ("--probes", probes_option(former))]
    options = [each for each in options if each not in generated]
    if not (chosen := [name for name in ("--health-check", "--probes") if name in dict(options)]):
        notes += describe_probes(probed)
        if (probes := probes_option(probed)) is not None:
            added.append(Option("--probes", probes))
    elif any(name in probed for name in PROBES):
        notes.append(f"The probes from before the adoption are not used, because raftq run has your own {chosen[0]}.")
    if template["spec"].get("hostNetwork"):
        notes.append(
            f"The pods use the port {port} of their node for the readiness probe, so each pod needs its own node. A "
            "rollout starts an extra pod. If no node is free for that pod, set the Deployment's maxSurge to 0 and its "
            "maxUnavailable to 1."
        )
    patch = _pod_patch(
        containers=[{"name": container["name"], **readiness.probe_patch(template["spec"], container, port)}]
    )
    if record is not None:
        patch = combine({"template": eviction_patch(template)}, patch)
    # A new adoption has the same order, so applying the output of `--print` causes no further rollout.
    at = max(index for index, each in enumerate(options) if each.name in DERIVED) + 1
    return _Change([*options[:at], *added, *options[at:]], patch, tuple(notes))


def _describe_strategy(spec: Manifest) -> Iterator[str]:
    """Yield a note if a rollout of the Deployment may stop all old pods before a trial has passed."""
    strategy = spec.get("strategy") or {}
    replicas = max(spec.get("replicas", 1), 1)
    limit = (strategy.get("rollingUpdate") or {}).get("maxUnavailable", 0)
    unavailable = int(limit.rstrip("%")) * replicas // 100 if isinstance(limit, str) else limit
    if strategy.get("type") == "Recreate" or unavailable >= replicas:
        yield (
            "The Deployment's strategy stops all old pods before a new revision has been tested. If that revision is "
            "broken, the program has no old pod to return to. Use the strategy RollingUpdate with a maxUnavailable "
            "below the number of replicas."
        )


# ------------------------------------------------------------------------------------------------------------------ TLS


def _plan_tls(template: Manifest, container: Manifest, agents: AgentsInfo, options: list[Option]) -> _Change:
    if (obstacle := find_tls_loss(container, agents) or _find_ca_obstacle(template, container, agents)) is not None:
        return _Change(options, {}, (obstacle,))
    if not agents.has_tls:
        return _Change(options, {})
    options = with_option(options, "--server", agents.server)
    if (volume := agents_ca.find_volume(template["spec"], container)) is None:
        return _Change(options, {})
    ca = agents_ca.choose_ca(agents.ca, volume["projected"].get("sources") or [])
    if agents_ca.CA_OPTION in agents_ca.path_options(container, agents_ca.find_folder(container), ca):
        options = with_option(options, *agents_ca.CA_OPTION)
    else:
        options = [each for each in options if each != agents_ca.CA_OPTION]
    patch = _ca_patch(template, volume, ca)
    return _Change(options, {"template": patch} if patch else {})


def _servers_of(container: Manifest) -> list[str]:
    return [value for name, value in read_options(container) if name == "--server"]


def _uses_agents(container: Manifest, agents: AgentsInfo) -> bool:
    servers = _servers_of(container)
    return len(servers) == 1 and agents_of(servers[0]) in map(agents_of, (agents.server, agents.service))


def find_tls_loss(container: Manifest, agents: AgentsInfo) -> str | None:
    """Return a note if the wrapper in `container` reaches `agents` with https, although their URL is now plain HTTP."""
    if _uses_agents(container, agents) and uses_tls(_servers_of(container)) and not agents.has_tls:
        return (
            "raftq run uses https, but not all of the agents serve TLS. Enable TLS in the agents' Helm release, or "
            f"change --server to {agents.server} by hand."
        )
    return None


def _find_ca_obstacle(template: Manifest, container: Manifest, agents: AgentsInfo) -> str | None:
    """Return a note if the agents serve TLS, but `raftq adopt` cannot decide which CA the wrapper trusts."""
    if agents.has_tls and agents_ca.has_own_file(container):
        return (
            "The agents serve TLS, but the TLS settings of raftq run were not updated, because you have set --ca-file "
            "or RAFTQ_CA_FILE. Either remove that setting and run raftq adopt again, or make sure that your CA file "
            f"has the agents' CA and that --server is {agents.server}."
        )
    volume, folder = agents_ca.find_volume(template["spec"], container), agents_ca.find_folder(container)
    present = agents_ca.find_ca_sources(volume["projected"].get("sources") or []) if volume else []
    if isinstance(agents.ca, dict) and any(map(agents_ca.has_unlisted_files, present)):
        return (
            f"The TLS settings of raftq run were not updated, because the volume at {folder} may already provide "
            f"{agents_ca.FILE}. That volume has a ConfigMap or Secret without the field items. To use --ca-configmap, "
            "first list the items of that source, or remove the source."
        )
    if agents.ca is not None and volume is None:
        return (
            f"The agents serve TLS, but the container has no projected volume at {folder} for their CA certificate. "
            f"The TLS settings of raftq run were therefore not updated. To use TLS, set --server to {agents.server}, "
            "mount the CA certificate, and pass its path in --ca-file."
        )
    return None


def _ca_patch(template: Manifest, volume: Manifest, ca: agents_ca.Ca) -> Manifest:
    """Return the patch of a pod template that makes `volume` provide `ca`. It is empty if the volume already does."""
    sources = volume["projected"].get("sources") or []
    patch = agents_ca.annotation_patch(template, ca)
    if (present := agents_ca.find_ca_sources(sources)) != (wanted := agents_ca.ca_sources(ca)):
        others = [each for each in sources if each not in present]
        patch["spec"] = {"volumes": [{"name": volume["name"], "projected": {"sources": [*others, *wanted]}}]}
    return patch
