apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  replicas: 3
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: api
          image: localhost/api:1
          env:
            - {name: RAFTQ_SERVER, value: "https://raftq.raftq.svc:7480"}
            - {name: STORE, value: ""} # the URL to which the loop writes; without one, it only logs
          readinessProbe: # it does not depend on the election, because the standbys serve requests too
            {httpGet: {path: /, port: 8000}, periodSeconds: 2, timeoutSeconds: 5}
          lifecycle: # keep serving until every node has stopped sending new connections to this pod
            {preStop: {exec: {command: [sleep, "3"]}}}
          resources: {requests: {cpu: 200m}} # without a CPU request, the pod can be starved on a busy node
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: raftq, mountPath: /var/run/secrets/raftq}]
      volumes:
        - name: raftq
          projected:
            sources:
              - serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}
              - configMap: {name: raftq-ca, items: [{key: ca.crt, path: ca.crt}]} # examples/README.md creates it
