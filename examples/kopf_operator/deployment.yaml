apiVersion: v1
kind: ServiceAccount
metadata: {name: operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: operator}
rules: # only the handlers need permissions, because the election does not use the Kubernetes API
  - {apiGroups: [""], resources: [configmaps], verbs: [list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: operator}
subjects: [{kind: ServiceAccount, name: operator}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  replicas: 2
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      serviceAccountName: operator
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: operator
          image: localhost/operator:1
          command: [/raftq/raftq, run, --election, operator, --server, "https://raftq.raftq.svc:7480",
                    --readiness-port, "7481", --]
          args: [kopf, run, --standalone, --namespace, $(NAMESPACE), handlers.py] # --standalone turns off peering
          env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
          readinessProbe: # raftq run answers this probe, which stops the rollout of a broken release
            {httpGet: {path: /ready, port: 7481}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}
          resources: {requests: {cpu: 50m}} # without a CPU request, the pod can be starved on a busy node
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: raftq, mountPath: /var/run/secrets/raftq}]
      volumes:
        - name: raftq
          projected:
            sources:
              - serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}
              - configMap: {name: raftq-ca, items: [{key: ca.crt, path: ca.crt}]} # examples/README.md creates it
