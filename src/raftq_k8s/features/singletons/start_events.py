"""Creates the Kubernetes Event `ProgramStarted` on the pod in which a singleton starts."""

from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.objects import ObjectReference, Uid
from raftq_k8s.state.commands import ElectionStarting


class StartEvents(EventRecorder):
    def __init__(self, client: KubeClient) -> None:
        super().__init__("the start of a singleton", is_optional=True)
        self._client = client

    def record(self, start: ElectionStarting) -> None:
        """Queue the Event for a start. Do nothing if the singleton does not run in a known pod."""
        namespace, _, name = start.election.rpartition("/")
        pod, _, container = start.container.partition("/")
        if namespace and container:
            subject = ObjectReference("Pod", start.pod, Uid(pod))
            message = f"starting the singleton {name} in this pod with fencing token {start.token}"
            self.create(self._client.in_namespace(namespace), subject, "ProgramStarted", message)
