"""A user's own StatefulSet with five pods and `raftq sidecar`, whose application shares its volumes with the agents."""

import sys
from pathlib import Path

from tests.support.cluster.cluster_access import Access, Image, run
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.route_history import Pod, State
from tests.support.cluster.volume_copies import volume_folder

AGENT_FOLDER = "raftq"
API_SERVICE = "api"

_STORE = """
apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  clusterIP: None
  selector: {app: store}
  ports: [{name: http, port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  serviceName: store
  replicas: 5
  podManagementPolicy: OrderedReady
  selector: {matchLabels: {app: store}}
  template:
    metadata: {labels: {app: store}}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: app
          image: IMAGE
          command:
            - sh
            - -c
            - |
              cd /var/lib/store
              [ -d db ] || (umask 077; mkdir db; hostname > db/key)
              trap 'exit 0' TERM
              python3 -m http.server 8080 & wait
          ports: [{name: http, containerPort: 8080}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /var/lib/store}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
"""Like PostgreSQL, the application keeps files that its group must not be able to write."""
_API = f"""
apiVersion: v1
kind: Service
metadata: {{name: {API_SERVICE}}}
spec: {{selector: {{app: store, role: leader}}, ports: [{{port: 7480}}]}}
"""


class SidecarStore(Release):
    auth_secret = "store-raftq-auth"

    def __init__(self, access: Access, namespace: str) -> None:
        super().__init__(access, namespace)
        self.members = tuple(f"store-{ordinal}" for ordinal in range(5))

    def create(self, image: Image) -> None:
        sidecar = (sys.executable, "-m", "raftq_k8s.cli.main", "sidecar", "--image", image.name, "--no-proxy")
        self.kubectl("apply", "--filename=-", feed=run(*sidecar, feed=_STORE.replace("IMAGE", image.name)))
        self.kubectl("apply", "--filename=-", feed=_API)

    @property
    def pods(self) -> State[Pod]:
        return self.watch.pods.state

    @property
    def server_name(self) -> str:
        return f"store-0.store.{self.namespace}.svc"

    def describe_application_files(self) -> dict[Path, tuple[str, int, int, bytes | None]]:
        """Return the mode, owner, group and contents of everything on the volumes, except the agents' folders."""
        found = {}
        for member in self.members:
            volume = volume_folder(self, member)
            for path in (volume, *volume.rglob("*")):
                if not path.is_relative_to(volume / AGENT_FOLDER):
                    status = path.stat()
                    contents = path.read_bytes() if path.is_file() else None
                    name = member / path.relative_to(volume)
                    found[name] = (oct(status.st_mode), status.st_uid, status.st_gid, contents)
        return found
