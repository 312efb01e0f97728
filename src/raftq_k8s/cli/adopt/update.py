"""Decides how to update a Deployment that already uses `raftq run`: to TLS, to a new CA, or to another stop signal.

The old and the new pods take part in the same election, so an ordinary rollout is safe. For that reason, `--server` is
changed only if it already names the selected Helm release. An update never replaces `https` with `http`. This module
performs no I/O.
"""

from typing import NamedTuple

from raftq_k8s.cli.adopt import agents_ca
from raftq_k8s.cli.adopt.guard import Agents, agents_of, image_of
from raftq_k8s.cli.adopt.patches import Manifest
from raftq_k8s.cli.wrapper_options import Option, find_wrapped, read_options, with_options
from raftq_k8s.run.agent_address import uses_tls
from raftq_k8s.run.wrapper import ELECTION_NAME


class Update(NamedTuple):
    container: str
    patch: Manifest
    """The patch for the Deployment. It is empty if there is nothing that `raftq adopt` can update."""
    notes: tuple[str, ...]
    keeps: bool
    """Whether the singleton uses `--on-outage keep`."""


def plan_update(deployment: Manifest, agents: Agents, stop_signal: str = "") -> Update:
    """Plan the update of a Deployment that uses `raftq run`. An empty `stop_signal` leaves that option as it is."""
    template = deployment["spec"]["template"]
    container = find_wrapped(template["spec"])
    assert container is not None
    present = read_options(container)
    options, notes = present, []
    patch: Manifest = {}
    if (obstacle := _find_obstacle(template["spec"], container, agents)) is not None:
        notes.append(obstacle)
    elif agents.has_tls:
        options = _with_option(options, "--server", agents.server)
        patch = _ca_patch(template, container, agents.ca)
    if stop_signal:
        options = _with_option(options, "--stop-signal", stop_signal)
    if options != present:
        pod = patch.setdefault("spec", {})
        pod["containers"] = [{"name": container["name"], **with_options(container, options)}]
        # The pods may still copy a wrapper of version 0.2.0, which knows neither TLS nor --stop-signal.
        if any(each["name"] == "raftq" for each in template["spec"].get("initContainers") or ()):
            pod["initContainers"] = [{"name": "raftq", **image_of(agents)}]
        else:
            notes.append(
                "The pods have no init container named raftq, so raftq run itself is not updated. Make sure that it "
                "has version 0.3.0 or later."
            )
    if patch and not ELECTION_NAME.fullmatch(dict(present).get("--election", "")):
        patch = {}
        notes = [
            "The Deployment was not updated, because raftq adopt could not confirm that the program still starts: "
            f"raftq run has no --election with a fixed name. The agents' URL is {agents.server}. Change the options of "
            "raftq run by hand."
        ]
    keeps = dict(present).get("--on-outage", "").strip().lower() == "keep"
    return Update(container["name"], {"spec": {"template": patch}} if patch else {}, tuple(notes), keeps)


def _find_obstacle(pod: Manifest, container: Manifest, agents: Agents) -> str | None:
    """Return a note if the wrapper's connection should be changed, but `raftq adopt` cannot do that safely."""
    options = read_options(container)
    servers = [value for name, value in options if name == "--server"]
    if len(servers) != 1 or agents_of(servers[0]) not in map(agents_of, (agents.server, agents.service)):
        if not agents.has_tls:
            return None
        return (
            f"The agents at {agents.server} serve TLS, but the option --server of raftq run does not name just their "
            "Service, so the connection was left as it is. If the singleton uses these agents, check its --server "
            "and its CA by hand."
        )
    if uses_tls(servers) and not agents.has_tls:
        return (
            "raftq run uses https, but not all of the agents serve TLS. Enable TLS in the Helm release, or change "
            f"--server to {agents.server} by hand."
        )
    if agents.ca is not None and agents_ca.find_volume(pod, container) is None:
        return (
            f"The agents serve TLS, but the container has no projected volume at {agents_ca.FOLDER} for their CA "
            f"certificate, so the connection was left as it is. To use TLS, set --server to {agents.server}, mount "
            "the CA certificate, and pass its path in --ca-file."
        )
    return None


def _with_option(options: list[Option], name: str, value: str) -> list[Option]:
    changed = [Option(name, value) if each.name == name else each for each in options]
    return changed if name in dict(options) else [*changed, Option(name, value)]


def _ca_patch(template: Manifest, container: Manifest, ca: agents_ca.Ca) -> Manifest:
    """Return the patch of a pod template that makes `ca` the wrapper's CA. It is empty if `ca` already is."""
    if (volume := agents_ca.find_volume(template["spec"], container)) is None:
        return {}
    sources = volume["projected"].get("sources") or []
    ca = agents_ca.choose_ca(ca, sources)
    patch = agents_ca.annotation_patch(template, ca)
    if [each for each in sources if agents_ca.provides_ca(each)] != (wanted := agents_ca.ca_sources(ca)):
        others = [each for each in sources if not agents_ca.provides_ca(each)]
        patch["spec"] = {"volumes": [{"name": volume["name"], "projected": {"sources": [*others, *wanted]}}]}
    return patch
