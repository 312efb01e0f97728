apiVersion: apps/v1
kind: Deployment
metadata: {name: consumer}
spec:
  replicas: 2
  minReadySeconds: 5
  selector: {matchLabels: {app: consumer}}
  template:
    metadata: {labels: {app: consumer}}
    spec:
      containers:
        - name: consumer
          image: localhost/consumer:1
          command: [/raftq/raftq, run, --election, consumer, --server, "http://raftq.raftq:7480", --]
          args: [python, consumer.py]
          env: [{name: QUEUE, value: "http://queue:8080"}]
          resources: {requests: {cpu: 50m}} # without a CPU request, the pod can be starved on a busy node
          volumeMounts: [{name: raftq, mountPath: /var/run/secrets/raftq}]
      volumes:
        - name: raftq
          projected: {sources: [{serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}}]}
