"""A user's StatefulSet without raftq, and the code blocks with which the two guides add the agent to it."""

from functools import cache
from pathlib import Path
from textwrap import indent

from tests.support.documented_commands import Block, blocks
from tests.support.paths import REPOSITORY

STORE = """\
apiVersion: v1
kind: Service
metadata: {name: store, namespace: shop}
spec: {clusterIP: None, selector: {app.kubernetes.io/name: store}, ports: [{name: http, port: 7000}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store, namespace: shop}
spec:
  replicas: 3
  serviceName: store
  selector: {matchLabels: {app.kubernetes.io/name: store}}
  template:
    metadata: {labels: {app.kubernetes.io/name: store, app.kubernetes.io/instance: shelves}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: server
          image: PYTHON_IMAGE
          workingDir: /var/lib/store
          command:
            - python3
            - -c
            - |
              import http.server, os, signal, socketserver  # HTTPServer would wait for DNS, which a policy may block
              signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
              socketserver.TCPServer.allow_reuse_address = True
              socketserver.ThreadingTCPServer(("", 7000), http.server.SimpleHTTPRequestHandler).serve_forever()
          resources: {requests: {cpu: 50m}}
          ports: [{name: http, containerPort: 7000}]
          readinessProbe: {tcpSocket: {port: http}, periodSeconds: 1, timeoutSeconds: 5}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: files, mountPath: /var/lib/store}]
  volumeClaimTemplates:
    - metadata: {name: files}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
"""A file server. Its pods start in order, and its user, labels and port name all differ from or clash with raftq's."""


FILTER_GUIDE = "docs/own-statefulset.md"
COMPONENT_GUIDE = "deploy/sidecar/README.md"


@cache
def _blocks(page: str) -> list[Block]:
    return [each for each in blocks() if each.page == page]


def from_guide(words: str, page: str = COMPONENT_GUIDE) -> str:
    """Return the only code block of a guide that contains `words`."""
    [found] = [each.text for each in _blocks(page) if words in each.text]
    return found


def example_file(name: str) -> str:
    """Return a file of the Kustomize component's example installation."""
    return (REPOSITORY / "deploy/sidecar/example" / name).read_text()


def proxy_patch() -> str:
    """Return the lines that add the proxy when they are appended to the example's kustomization.yaml."""
    return indent(example_file("proxy.yaml"), "  ")


def store_chart(folder: Path, manifests: str) -> Path:
    """Write a Helm chart with these manifests into `folder`, and return its path."""
    (folder / "chart/templates").mkdir(parents=True, exist_ok=True)
    (folder / "chart/Chart.yaml").write_text("{apiVersion: v2, name: files, version: 1.0.0}")
    (folder / "chart/templates/all.yaml").write_text(manifests)
    return folder / "chart"
