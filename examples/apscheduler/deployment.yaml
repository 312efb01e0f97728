apiVersion: apps/v1
kind: Deployment
metadata: {name: scheduler}
spec:
  replicas: 2
  minReadySeconds: 5
  selector: {matchLabels: {app: scheduler}}
  template:
    metadata: {labels: {app: scheduler}}
    spec:
      containers:
        - name: scheduler
          image: localhost/scheduler:1
          command: [/raftq/raftq, run, --election, scheduler, --server, "http://raftq.raftq:7480", --]
          args: [python, scheduler.py]
          resources: {requests: {cpu: 50m}} # without a CPU request, the pod can be starved on a busy node
          volumeMounts: [{name: raftq, mountPath: /var/run/secrets/raftq}]
      volumes:
        - name: raftq
          projected: {sources: [{serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}}]}
