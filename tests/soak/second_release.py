"""A second Helm release, whose agents inherit the pod addresses of the first. No singleton may ever appear in it."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from tests.support.cluster.agent_metrics import scrape
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, STEADY, Release, namespace

_ACTIONS = ("/join", "/renew", "/stopped")


class SecondRelease:
    def __init__(self, release: Release, faults: Faults) -> None:
        self.release = release
        self.reused = 0
        """Number of times that one of its agents has responded at a former address of the first release."""
        self.requests = 0
        """Number of requests from wrappers that its agents have received at those addresses."""
        self._faults = faults

    def start_at(self, addresses: Mapping[str, str]) -> None:
        """Start the stopped agents at these free addresses, by node. Another new pod may take an address first."""
        for node, address in addresses.items():
            self._faults.assign_next(node, address)
        self.release.scale(len(MEMBERS))

    def count_reuses(self, former: set[str]) -> None:
        """Count the agents that respond at one of the `former` addresses, and the requests that wrappers sent them."""
        for pod in self.release.pods.values():
            if pod.address in former:
                samples = [each for each in scrape(self.release, pod.name) if each.name == "raftq_http_requests_total"]
                self.reused += 1
                self.requests += int(sum(each.value for each in samples if each.labels["route"].endswith(_ACTIONS)))

    def singletons(self) -> dict[str, str] | None:
        """Describe the elections that its leader knows, by name. Return `None` if it has no leader.

        Raises `Unanswered`.
        """
        leader = self.release.leading()
        if leader is None or (pod := self.release.pods.get(leader.name)) is None:
            return None
        return {
            each["name"]: f"{each['name']} appears in the second release: holder {each['holder']}, "
            f"standbys {each['waiting']}"
            for each in self.release.json(self.release.place(pod), "/v1/elections")["elections"]
        }


@contextmanager
def second_release(access: Access, image: Image, faults: Faults) -> Iterator[SecondRelease]:
    with namespace("second") as name, Release(access, name) as release:
        release.install(image, *STEADY)
        release.wait_settled()
        yield SecondRelease(release, faults)
