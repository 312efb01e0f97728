"""A Kubernetes API with fixed objects, for the tests of what `raftq doctor` reads."""

import msgspec

from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeNotFound
from raftq_k8s.kube.verbs import KubeApi
from tests.support.cli.stuck_objects import helm_record, metadata


class StoredObjects(KubeApi):
    """The part of `RemoteClient` that reads. Kinds that are not in it are forbidden."""

    def __init__(self, **kinds):
        super().__init__("shop")
        self._kinds = kinds
        self.asked = []

    async def call(self, request, decode):
        self.asked.append(request.path)
        *_, parent, name = request.path.split("/")
        if parent == "secrets":
            found = {"metadata": metadata(name), "data": {"release": helm_record("failed", "no room")}}
        elif parent == "pods":
            found = self._kinds.get("unlisted", {}).get(name)
            if found is None:
                raise KubeNotFound(name)
        elif name in self._kinds:
            found = {"items": self._kinds[name] or None}
        else:
            raise KubeForbidden(f"{name} is forbidden")
        return decode(msgspec.json.encode(found))

    async def read_log(self, pod, container, lines):
        if "log" not in self._kinds:
            raise KubeForbidden("pods/log is forbidden")
        if self._kinds["log"] is None:
            raise KubeError("the node does not answer")
        return f"{self._kinds['log']} of {pod}/{container}"
