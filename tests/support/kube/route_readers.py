"""Shows the EndpointSlice of a modelled direct route or leader Service to the three readers of `slice_readers.py`."""

from raftq_k8s.kube.objects import EndpointSlice, Uid
from tests.support.slice_readers import Readers


class RouteReaders:
    """The readers of a Service that has one slice, which the agents write."""

    def __init__(self, service: str) -> None:
        self._service = service
        self._readers: Readers[Uid] = Readers()
        self._slice_name = ""

    def show(self, changed: EndpointSlice | None) -> None:
        """Deliver a write or, with `None`, a deletion. Check that all readers agree afterwards."""
        pods = set()
        if changed is not None:
            self._slice_name = changed.metadata.name
            ready = (each for each in changed.endpoints or () if each.conditions.ready is not False)
            pods = {each.target_ref.uid for each in ready if each.target_ref is not None}
        # ingress-nginx reads any slice whose name begins with the Service's name, whoever has written it.
        is_hidden = not self._slice_name.startswith(self._service)
        self._readers.apply(self._slice_name, self._service, pods, by_agents=is_hidden)
        self.pods()

    def pods(self) -> frozenset[Uid]:
        """Return the pods to which the readers route. Raises `AssertionError` if the readers disagree."""
        views = self._readers.views(self._service)
        assert len(set(views.values())) == 1, f"the readers disagree: {views}"
        return next(iter(views.values()))
