"""Replays the watched changes of EndpointSlices to the three readers of `tests/support/slice_readers.py`.

The functions are pure. They follow these rules:

 1. A slice routes to an endpoint that is ready, or that is terminating and still serving. kube-proxy uses the latter
    when a Service has no ready endpoint.
 2. `KUBERNETES_ONLY` sees those slices of the agents whose name begins with the Service's name, as ingress-nginx does.
    It therefore sees the direct route and leader Services. It never sees the bridge.
 3. The readers start afresh when the watch has listed the slices. The order of the missed changes is unknown, and a
    guess could blame the agents for a loss that never happened.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.support.cluster.route_history import Changed, Deleted, EndpointSlice, Event, Listed
from tests.support.slice_readers import KUBERNETES_ONLY, READERS, Readers

_HEAD_START_S = 2.0
"""Allows for one back-off of the EndpointSlice controller, which lasts a second."""


class Backend(NamedTuple):
    """A pod of a StatefulSet has the same name as the pod that it replaces, so a name alone does not identify it."""

    pod: str
    address: str


class Frontend(NamedTuple):
    service: str
    family: str


Views = dict[str, frozenset[Backend]]
"""What each reader routes a frontend to."""


class Gap(NamedTuple):
    """A period in which a reader had no endpoint for a Service. Times are monotonic."""

    service: str
    reader: str
    start: float
    end: float | None
    """`None` if the gap lasts until the end of the history."""

    def __str__(self) -> str:
        duration = "until now" if self.end is None else f"for {self.end - self.start:.3f} s"
        return f"{self.start:.3f} {self.service}: the {self.reader} reader, {duration}"

    def seconds(self, now: float) -> float:
        return (now if self.end is None else self.end) - self.start


def views_after_each(history: Sequence[Event[EndpointSlice]]) -> Iterator[tuple[float, dict[Frontend, Views]]]:
    """Yield the time of each event, and the new views of the frontends that the event may have changed."""
    readers: Readers[Backend] = Readers()
    frontends: dict[str, Frontend] = {}
    for event in history:
        parts = event.items if isinstance(event, Listed) else (event.item,)
        affected = {frontends[part.name] for part in parts if part.name in frontends}
        if isinstance(event, Listed):
            readers = Readers()
            affected.update(frontends.values())
        for part in parts:
            frontend = frontends[part.name] = Frontend(part.service, part.family)
            affected.add(frontend)
            backends = () if isinstance(event, Deleted) else _backends(part)
            readers.apply(part.name, frontend, backends, by_agents=_is_hidden(part))
        yield event.at, {frontend: readers.views(frontend) for frontend in affected}


def _backends(part: EndpointSlice) -> set[Backend]:
    return {Backend(each.pod, each.address) for each in part.endpoints if each.ready or each.draining}


def _is_hidden(part: EndpointSlice) -> bool:
    return part.is_bridge or (part.by_agents and not part.name.startswith(part.service))


def final_views(history: Sequence[Event[EndpointSlice]]) -> dict[Frontend, Views]:
    """Return the views at the end of the history. The views of an unknown frontend are empty."""
    found: dict[Frontend, Views] = defaultdict(lambda: dict.fromkeys(READERS, frozenset()))
    for _, changed in views_after_each(history):
        found.update(changed)
    return found


def gaps(history: Sequence[Event[EndpointSlice]], *, only_extra: bool = False) -> list[Gap]:
    """Return the periods in which a reader had no endpoint, in the order in which they began.

    With `only_extra`, a reader counts as empty only while the reader that ignores the bridge has an endpoint. A
    leader without a successor removes its label and its own endpoint together, and Kubernetes follows the label a
    moment later. That head start is no extra gap, if Kubernetes then does empty the Service.
    """
    ended: list[Gap] = []
    started: dict[tuple[Frontend, str], float] = {}
    withdrawn_at: set[float] = set()
    for event, (at, changed) in zip(history, views_after_each(history), strict=True):
        if isinstance(event, Changed) and event.item.has_bridged_ports and not event.item.endpoints:
            withdrawn_at.add(at)
        for frontend, views in changed.items():
            counts = bool(views[KUBERNETES_ONLY]) or not only_extra
            for reader, backends in views.items():
                if counts and not backends:
                    started.setdefault((frontend, reader), at)
                elif (start := started.pop((frontend, reader), None)) is not None:
                    is_head_start = not counts and start in withdrawn_at and at - start < _HEAD_START_S
                    if not is_head_start:
                        ended.append(Gap(frontend.service, reader, start, at))
    lasting = [Gap(frontend.service, reader, start, None) for (frontend, reader), start in started.items()]
    return sorted([*ended, *lasting], key=lambda gap: (gap.start, gap.service, gap.reader))


def format_slices(history: Sequence[Event[EndpointSlice]], service: str) -> str:
    """Return a readable list of all changes to the slices of a Service."""
    lines = []
    for event in history:
        for part in event.items if isinstance(event, Listed) else (event.item,):
            if part.service == service:
                backends = " ".join(f"{each.pod}@{each.address}" for each in sorted(_backends(part)))
                lines.append(f"{event.at:.3f} {type(event).__name__.lower():8} {part.name}: {backends or 'empty'}")
    return "\n".join(lines)
