apiVersion: apps/v1
kind: Deployment
metadata: {name: bot}
spec:
  replicas: 2
  minReadySeconds: 5
  selector: {matchLabels: {app: bot}}
  template:
    metadata: {labels: {app: bot}}
    spec:
      containers:
        - name: bot
          image: localhost/bot:1
          command: [/raftq/raftq, run, --election, bot, --server, "http://raftq.raftq:7480", --]
          args: [python, bot.py]
          env: [{name: API, value: "http://bot-api:8080"}]
          resources: {requests: {cpu: 50m}} # without a CPU request, the pod can be starved on a busy node
          volumeMounts: [{name: raftq, mountPath: /var/run/secrets/raftq}]
      volumes:
        - name: raftq
          projected: {sources: [{serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}}]}
