"""Reads the Kubernetes objects that `raftq doctor` checks if a kubeconfig is in use."""

from contextlib import suppress

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.installations import installation_of, label_key_of, list_installed
from raftq_k8s.cli.doctor.endpoints import ServiceEndpoints, read_selecting_services
from raftq_k8s.cli.doctor.installation.backups import Backups
from raftq_k8s.cli.doctor.installation.diagnosis import Diagnosis, diagnose
from raftq_k8s.cli.doctor.installation.monitoring import Monitoring
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader, read_monitoring
from raftq_k8s.cli.doctor.node_proxies import NodeProxies
from raftq_k8s.cli.doctor.node_proxies_reading import read_node_proxies
from raftq_k8s.cli.doctor.shared_node import find_usable_nodes
from raftq_k8s.cli.remote.cluster import RemoteCluster
from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap, parse_config_map
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import Service
from raftq_k8s.kube.resources import CONFIG_MAPS, NODES, PODS


class RemoteReader:
    """Sends the doctor's Kubernetes requests through the connection of a `RemoteCluster`."""

    def __init__(self, remote: RemoteCluster) -> None:
        self.remote = remote
        self._api = remote.api
        self._release = remote.release
        self._services: tuple[Service, ...] = ()
        """The Services that `diagnose` has listed, so that the later checks need not list them again."""

    def diagnose(self) -> Diagnosis:
        try:
            seen = self.remote.run(ReleaseReader(self._api, self._release).read())
        except KubeError as error:
            return Diagnosis((Finding(Severity.ERROR, "kubernetes", str(error), "try again"),), bool(self.remote.pods))
        self._services = seen.services
        return diagnose(seen)

    async def read_monitoring(self) -> Monitoring:
        return await self.remote.wait_for(read_monitoring(self._api, self._release))

    async def read_backups(self) -> Backups:
        """Read the CronJobs that back up the installation, and their jobs. Raises `KubeError`."""
        return await self.remote.wait_for(ReleaseReader(self._api, self._release).read_backups(self.remote.pods))

    async def read_bootstrap_record(self, pod: str) -> BootstrapConfigMap:
        """Read the bootstrap ConfigMap of the StatefulSet to which `pod` belongs. Raises `KubeError`."""
        name = object_names.bootstrap_record(pod.rpartition("-")[0])
        return parse_config_map(await self.remote.wait_for(self._api.get(CONFIG_MAPS, name)))

    async def read_endpoints(self) -> list[ServiceEndpoints] | None:
        """Read the Services that select the leader label, or return `None` if there are no pods. Raises `KubeError`."""
        if not self.remote.pods:
            return None
        labels = [pod.metadata.labels for pod in self.remote.pods]
        key = label_key_of(self.remote.pods[0])
        return await self.remote.wait_for(read_selecting_services(self._api, key, labels, services=self._services))

    async def read_node_proxies(self) -> NodeProxies | None:
        """Read the installation's node proxies, or return `None` if it has none or they cannot be read."""
        if not self.remote.pods:
            return None
        release = installation_of(self.remote.pods[0].metadata)
        return await self.remote.wait_for(read_node_proxies(self._api, release, self._services))

    async def find_pod(self, ip_address: str) -> str | None:
        """Return `NAMESPACE/NAME` of the only running pod with that address, or `None` if none can be found."""
        fields = f"status.podIP={ip_address},status.phase=Running"
        for api in self._api.in_namespace(""), self._api:  # many users may list pods only in their own namespace
            with suppress(KubeError):
                pods = await self.remote.wait_for(api.list(PODS.metadata, fields=fields))
                return f"{pods[0].namespace}/{pods[0].name}" if len(pods) == 1 else None
        return None

    async def read_usable_nodes(self) -> set[str]:
        """Return the names of the nodes to which an agent's pod could move. Raises `KubeError`."""
        nodes = await self.remote.wait_for(self._api.list(NODES))
        pods = await self.remote.wait_for(list_installed(self._api, PODS.raw, self._release))
        return {name for pod in pods for name in find_usable_nodes(pod["spec"], nodes)}
