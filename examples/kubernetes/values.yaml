# Values for a worker that runs only in the leader's pod, in a container next to the agent. They assume a Helm release
# named raftq. Copy these lines into your values file. docs/optional/application.md has all the steps.

# `raftq run` reports the worker's status to the agent, which adds the leader label once the worker is running.
extraEnv:
  - name: RAFTQ_APPLICATION_MODE
    value: exclusive
  - name: RAFTQ_APPLICATION_STATUS_SOURCE
    value: put

extraContainers:
  - name: worker
    image: localhost/my-worker:1
    args: [raftq, run, --server, "http://127.0.0.1:7480", --token-file, /etc/raftq-client/token,
           --, python3, /app/worker.py]
    volumeMounts:
      - {name: raftq-client, mountPath: /etc/raftq-client, readOnly: true}
    resources:
      requests:
        cpu: 50m # without a CPU request, the worker starts slowly on a busy node
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]

extraVolumes:
  - name: raftq-client
    secret:
      secretName: raftq-auth
      optional: true  # the agents fill this Secret only after their pods have started
      items: [{key: token, path: token}, {key: ca.crt, path: ca.crt}]
