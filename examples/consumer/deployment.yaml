apiVersion: apps/v1
kind: Deployment
metadata: {name: consumer}
spec:
  replicas: 2
  selector: {matchLabels: {app: consumer}}
  template:
    metadata: {labels: {app: consumer}}
    spec:
      containers:
        - name: consumer
          image: localhost/consumer:1
          command: [/raftq/raftq, run, --election, consumer, --server, "https://raftq.raftq.svc:7480",
                    --readiness-port, "7481", --]
          args: [python, consumer.py]
          env: [{name: QUEUE, value: "http://queue:8080"}]
          readinessProbe: # raftq run answers this probe, which stops the rollout of a broken release
            {httpGet: {path: /ready, port: 7481}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}
          resources: {requests: {cpu: 50m}} # without a CPU request, the pod can be starved on a busy node
          volumeMounts: [{name: raftq, mountPath: /var/run/secrets/raftq}]
      volumes:
        - name: raftq
          projected:
            sources:
              - serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}
              - configMap: {name: raftq-ca, items: [{key: ca.crt, path: ca.crt}]} # examples/README.md creates it
