# Values for a worker that runs only in the leader's pod, in a container next to the agent. They assume a Helm release
# named raftq. Build the raftq image (docs/install.md) and the worker's image (see the Dockerfile in this folder), and
# load both into your nodes. Then run this command from the root of your clone:
#
#     helm upgrade --install raftq deploy/helm/raftq --namespace raftq --create-namespace \
#         --reset-then-reuse-values --values examples/kubernetes/values.yaml
#
# If you push the images to a registry instead, change the worker's image below, and set image.repository.

# The agent waits for reports of `raftq run`, and labels the pod when the worker runs.
extraEnv:
  - name: RAFTQ_APPLICATION_MODE
    value: exclusive
  - name: RAFTQ_APPLICATION_STATUS_SOURCE
    value: put

extraContainers:
  - name: worker
    image: localhost/my-worker:1
    args: [raftq, run, --server, "http://127.0.0.1:7480", --token-file, /token/token, --, python3, /app/worker.py]
    volumeMounts:
      - name: client-token
        mountPath: /token
        readOnly: true
    resources:
      requests:
        cpu: 50m # without a request, it starts last on a busy node
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]

extraVolumes:
  - name: client-token
    secret:
      secretName: raftq-auth # NAME-auth
      # The agent fills this Secret after the pod has started. Without this line a new cluster would never start.
      optional: true
      items:
        - key: token
          path: token
