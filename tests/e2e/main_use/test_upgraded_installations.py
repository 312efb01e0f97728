"""Installations of the latest release are restarted, upgraded with the changelog's steps, and rolled back.

Each keeps the values and programs of the release's manual, and must lose no acknowledged write. The restart is the
control: the summary of the run shows each client's longest wait in all three steps.
"""

import asyncio
import json
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path

import pytest
import yaml

from raftq_k8s.release import VERSION
from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.adoption_shop import Shop
from tests.support.cluster.backup_manual import Manual
from tests.support.cluster.cluster_access import Access, Image, Place, run
from tests.support.cluster.program_reports import Reports, overlaps
from tests.support.cluster.proxied_examples import MOSQUITTO, BrokerClients, example_values
from tests.support.cluster.raftq_release import BY_LABEL, LOCAL, NAME, Release, namespace
from tests.support.cluster.sidecar_user import User, Version
from tests.support.cluster.tls_release import OWN_CERTIFICATE, HardenedRelease, issue_certificate, removing_cluster_role
from tests.support.cluster.untuned_client import UntunedClient
from tests.support.cluster.web_example import PORT, WebExample
from tests.support.releases.released_main import RELEASE, RELEASE_VERSION, source_of
from tests.support.ticket_sales import Audit, audit, buying
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S),
    pytest.mark.needs_image.with_args(images.released, RELEASE),
]

Step = Callable[[], object]
Clients = Mapping[str, Callable[[], list[float]]]
"""For each kind of client, a function that returns the monotonic times of its answers so far."""


def longest_wait_s(times: list[float], start: float, end: float) -> float:
    return max(later - earlier for earlier, later in pairwise([start, *(at for at in times if start < at < end), end]))


def wait_answered(clients: Clients) -> None:
    """Wait until each client has had a further answer."""
    now = time.monotonic()
    eventually(lambda: all(max(times(), default=0.0) > now for times in clients.values()), "an answer to each client")


class Trial:
    """Takes one installation through the three steps, and records the clients' waits."""

    def __init__(self, release: Release, image: Image, subject: str, figures: list[str]) -> None:
        self.release = release
        self.image = image
        self.old_image = images.released(RELEASE)
        self.old_source = source_of(RELEASE)
        self.old_chart = self.old_source / "deploy/helm/raftq"
        self._subject = subject
        self._figures = figures

    def install(self, *values: str) -> None:
        self.release.install(self.old_image, *values, chart=self.old_chart)

    def install_web(self, *values: str) -> None:
        WebExample(self.release, self.old_image, *values, chart=self.old_chart)
        self.release.wait_settled()

    def visit(self, *routes: str) -> Clients:
        client = UntunedClient(self.release, self.old_image, "client", list(routes))
        return {route: partial(client.answered_at, route) for route in routes}

    def run_with_helm(self, clients: Clients, *options: str, pause_s: float = 0.05) -> None:
        release = self.release
        self.run(
            clients,
            restart=release.restart,
            upgrade=lambda: release.upgrade(self.image, *options),
            roll_back=lambda: release.roll_back(1),
            pause_s=pause_s,
        )

    def run(
        self,
        clients: Clients,
        *,
        restart: Step,
        upgrade: Step,
        roll_back: Step,
        wait: Step | None = None,
        agents: Place | None = None,
        pause_s: float = 0.05,
    ) -> None:
        """Run the steps. `wait` replaces `wait_rolled_out`, and `agents` the Service NAME, if there is no chart."""
        steps = {
            "restart": (restart, RELEASE_VERSION),
            "upgrade": (upgrade, VERSION),
            "rollback": (roll_back, RELEASE_VERSION),
        }
        periods = {}
        wait_answered(clients)
        with CheckedClients(self.release, agents, pause_s) as writers:
            for name, (step, version) in steps.items():
                start = time.monotonic()
                step()
                (wait or self.wait_rolled_out)()
                eventually(lambda wanted=version: self._versions() == {wanted}, f"agents of {version}")
                writers.wait_continued()
                wait_answered(clients)
                periods[name] = start, time.monotonic()
        writers.assert_correct()
        self.release.assert_never_two_leaders()
        answers = {"writers": list(writers.checked_at.values())} | {name: [times()] for name, times in clients.items()}
        for client, lists in answers.items():
            waits = {name: max(longest_wait_s(each, *period) for each in lists) for name, period in periods.items()}
            shown = ", ".join(f"{name} {seconds:.2f} s" for name, seconds in waits.items())
            self._figures.append(f"{self._subject}, longest wait of {client}: {shown}")
        self._figures.append(f"{self._subject}: {writers}")

    def wait_rolled_out(self) -> None:
        self.release.wait_rolled_out()
        self.release.wait_settled()

    def _versions(self) -> set[str]:
        pods = (self.release.watch.pods.state[member] for member in self.release.members)
        return {self.release.json(self.release.place(pod), "/v1/status")["version"] for pod in pods}


@pytest.fixture
def trial(access: Access, image: Image, figures: list[str], request: pytest.FixtureRequest) -> Iterator[Trial]:
    subject = request.node.originalname.removeprefix("test_").partition("_survives")[0].replace("_", " ")
    with ExitStack() as stack:
        name = stack.enter_context(namespace(f"from-{RELEASE}"))
        stack.enter_context(removing_cluster_role(name))
        release = stack.enter_context(getattr(request, "param", Release)(access, name))
        yield Trial(release, image, subject, figures)


@pytest.mark.needs_image.with_args(images.released_example, MOSQUITTO)
def test_unchanged_broker_survives(trial: Trial, extra_image: Image, tmp_path: Path) -> None:
    readme = (trial.old_source / "README.md").read_text()
    values = yaml.safe_load(readme.partition("# values.yaml, for Mosquitto")[2].partition("```")[0])
    [example] = yaml.safe_load((MOSQUITTO / "values.yaml").read_text())["extraContainers"]
    security = example["securityContext"]  # unlike the README's namespace, this one is restricted
    values["extraContainers"][0] |= {"image": extra_image.name, "securityContext": security}
    (tmp_path / "values.yaml").write_text(json.dumps(values))
    trial.install("--values", str(tmp_path / "values.yaml"))
    trial.release.wait_settled()
    clients = BrokerClients(trial.release, MOSQUITTO, extra_image)
    clients.wait_on_leader()
    trial.run_with_helm({"a subscriber": clients.received_at})


async def test_ticket_seller_survives(trial: Trial) -> None:
    """The release's seller runs on the agents' image, so the upgrade also gives it the new client."""
    release, example = trial.release, trial.old_source / "examples/tickets"
    release.kubectl("create", "configmap", "tickets", f"--from-file={example / 'server.py'}")
    trial.install(*example_values(example, trial.old_image))
    service = release.services[BY_LABEL]
    async with buying(lambda: f"http://{service.address}:8080", clients=1) as sales:
        buyer = {"a buyer": lambda: [sale.answered_at for sale in sales]}
        await asyncio.to_thread(trial.run_with_helm, buyer, *example_values(example, trial.image))
    document = release.read(release.services[NAME], "/v1/data", timeouts.CONDITION_S)
    assert audit(sales, document) == Audit(lost=0, sold_twice=0)


def test_backup_job_survives(trial: Trial, tmp_path: Path) -> None:
    release = trial.release
    manual = Manual(release.namespace, trial.image, tmp_path)
    trial.install(*manual.prepare_volume(release))

    def with_backup(step: Step, job: str) -> None:
        step()
        trial.wait_rolled_out()
        manual.run_job(job)

    trial.run(
        {},
        restart=partial(with_backup, release.restart, "restarted"),
        upgrade=partial(with_backup, partial(release.upgrade, trial.image), "upgraded"),
        roll_back=partial(with_backup, partial(release.roll_back, 1), "rolled-back"),
    )
    assert len(manual.copy_from_volume()) == 3


def test_sidecar_survives(trial: Trial, tmp_path: Path, figures: list[str]) -> None:
    release, version = trial.release, Version(trial.old_image.name)
    release.members = ("store-0", "store-1", "store-2")
    release.auth_secret = "store-raftq-auth"
    user = User("helm", release, tmp_path, figures)
    user.deploy(version, f"--image={trial.old_image.name}", source=trial.old_source)
    user.wait_rolled_out()
    trial.run(
        trial.visit("new store-leader:80"),
        restart=partial(release.kubectl, "rollout", "restart", "statefulset/store"),
        upgrade=partial(user.deploy, version, f"--image={trial.image.name}"),
        roll_back=user.roll_back,
        wait=user.wait_rolled_out,
        agents=user.expose_agents(),
    )
    assert "read-token" in release.secret(release.auth_secret)


def test_node_proxy_survives(trial: Trial) -> None:
    release = trial.release
    trial.install_web("--set=nodeProxy.enabled=true")

    def wait() -> None:
        trial.wait_rolled_out()
        release.wait_node_proxies_replaced()

    trial.run(
        trial.visit(f"new {LOCAL}:{PORT}", f"open {LOCAL}:{PORT}"),
        restart=partial(release.kubectl, "rollout", "restart", "statefulset,daemonset"),
        upgrade=partial(release.upgrade, trial.image),
        roll_back=partial(release.roll_back, 1),
        wait=wait,
    )


@pytest.mark.parametrize("trial", [HardenedRelease], indirect=True)
def test_hardened_installation_survives(trial: Trial, tmp_path: Path) -> None:
    issue_certificate(tmp_path / "pki", trial.release.namespace)
    trial.install_web("--values", str(trial.old_chart / "values-hardened.yaml"), *OWN_CERTIFICATE)
    # The hardened values admit 64 TLS handshakes from one address in 5 seconds.
    trial.run_with_helm(trial.visit(f"new {BY_LABEL}:{PORT}"), pause_s=1.0)


def test_installation_with_reused_values_survives(trial: Trial) -> None:
    trial.install_web()
    clients = trial.visit(f"new {BY_LABEL}:{PORT}", f"open {BY_LABEL}:{PORT}")
    trial.run_with_helm(clients, "--reuse-values")


def test_copy_of_the_manifests_survives(trial: Trial, tmp_path: Path) -> None:
    release, old_manifests = trial.release, trial.old_source / "deploy/manifests"
    release.apply_manifests(trial.old_image, tmp_path, old_manifests)
    release.wait_settled()
    trial.run(
        {},
        restart=release.restart,
        upgrade=partial(release.apply_manifests, trial.image, tmp_path),
        roll_back=partial(release.apply_manifests, trial.old_image, tmp_path, old_manifests),
    )


def test_singleton_survives(trial: Trial, access: Access, shop: str, figures: list[str]) -> None:
    """The release's command adopts the program. Each step replaces the agents, and also the program's wrappers."""
    release = trial.release
    trial.install()
    with Reports(release.pods[release.wait_settled().name].address or "") as reports:
        programs = Shop(access, shop, release, reports, trial.old_image)
        workload = programs.start(programs.deployment("jobs"))
        old_raftq = ("env", f"PYTHONPATH={trial.old_source / 'src'}", sys.executable, "-m", "raftq_k8s.cli.main")
        run(*old_raftq, "--namespace", release.namespace, "adopt", f"{shop}/jobs", "--yes", "--trial", "1")
        workload.wait_ready()
        starts = [workload.wait_running()]

        def replace_agents(step: Step) -> None:
            step()
            trial.wait_rolled_out()
            assert workload.wait_running() == starts[-1], "the program must keep running"

        def replace_wrappers(*command: str) -> None:
            old_pods = workload.pods()
            workload.kubectl(*command)
            workload.wait_ready()
            eventually(lambda: workload.wait_running().pod not in old_pods, "the program in a new pod")
            starts.append(workload.wait_running())

        def restart() -> None:
            replace_agents(release.restart)
            replace_wrappers("rollout", "restart", "deployment/jobs")

        def upgrade() -> None:
            replace_agents(partial(release.upgrade, trial.image))
            replace_wrappers("set", "image", "deployment/jobs", f"raftq={trial.image.name}")

        def roll_back() -> None:
            replace_agents(partial(release.roll_back, 1))
            replace_wrappers("set", "image", "deployment/jobs", f"raftq={trial.old_image.name}")

        trial.run({}, restart=restart, upgrade=upgrade, roll_back=roll_back)
        runs = reports.of("jobs")
    assert overlaps(runs) == []
    pauses = ", ".join(f"{later.started - runs[earlier]:.2f} s" for earlier, later in pairwise(starts))
    figures.append(f"singleton, pause of the program in the restart, the upgrade and the rollback: {pauses}")
