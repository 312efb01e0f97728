apiVersion: v1
kind: ServiceAccount
metadata: {name: election}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: election}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
  - {apiGroups: [""], resources: [pods], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: election}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: election}
subjects: [{kind: ServiceAccount, name: election}]
---
apiVersion: v1
kind: Service
metadata: {name: election-leader}
spec:
  selector: {app: election, role: leader}
  ports: [{port: 7480}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: election}
spec:
  replicas: 3
  serviceName: election
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: election}}
  template:
    metadata: {labels: {app: election}}
    spec:
      serviceAccountName: election
      terminationGracePeriodSeconds: 1
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: election}}
      containers:
        - name: candidate
          image: IMAGE
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          readinessProbe: {httpGet: {port: 7480}, periodSeconds: 1}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
