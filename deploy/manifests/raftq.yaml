# Generated from deploy/helm/raftq by deploy/manifests/render.sh; change the chart instead. Install with
#
#     kubectl create namespace raftq
#     kubectl apply --kustomize deploy/manifests
#
# after setting image and namespace in kustomization.yaml or in an overlay of your own.
---
# Only members reach the Raft port. A policy cannot forbid a port, so it lists all others.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: raftq
      app.kubernetes.io/instance: "raftq"
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: raftq
              app.kubernetes.io/instance: "raftq"
      ports:
        - port: 7400
    - ports:
        - port: 7480 # also named alone: some network plugins ignore endPort
        - port: 1
          endPort: 7399
        - port: 7401
          endPort: 65535
        - protocol: UDP
          port: 1
          endPort: 65535
        - protocol: SCTP
          port: 1
          endPort: 65535

---
# Selects all pods: a budget for the leader alone would block every drain of its node.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: raftq
      app.kubernetes.io/instance: "raftq"

---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
# The pods of the StatefulSet mount a token explicitly; other pods with this account get none by default.
automountServiceAccountToken: false

---
# Shared secret of the members and token of the clients. Rendered without data: the agents write it, and an upgrade must
# not reset it.
apiVersion: v1
kind: Secret
metadata:
  name: "raftq-auth"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
type: Opaque

---
# Bootstrap record of the cluster. Rendered without data: the agents write it, and an upgrade must not reset it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: "raftq-bootstrap"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
---
# Members that bootstrap a new cluster. Not in the pods' template, because another number of pods must not restart them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: "raftq-initial-cluster"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
data:
  size: "3"
  first-ordinal: "0"

---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  # Role label and annotations, only on pods that can be members of this cluster.
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
    resourceNames:
      - "raftq-0"
      - "raftq-1"
      - "raftq-2"
      - "raftq-3"
      - "raftq-4"
      - "raftq-5"
      - "raftq-6"
      - "raftq-7"
      - "raftq-8"
      - "raftq-9"
      - "raftq-10"
      - "raftq-11"
      - "raftq-12"
      - "raftq-13"
      - "raftq-14"
      - "raftq-15"
      - "raftq-16"
      - "raftq-17"
      - "raftq-18"
      - "raftq-19"
      - "raftq-20"
      - "raftq-21"
      - "raftq-22"
      - "raftq-23"
      - "raftq-24"
      - "raftq-25"
      - "raftq-26"
      - "raftq-27"
      - "raftq-28"
      - "raftq-29"
      - "raftq-30"
      - "raftq-31"
      - "raftq-32"
      - "raftq-33"
      - "raftq-34"
      - "raftq-35"
      - "raftq-36"
      - "raftq-37"
      - "raftq-38"
      - "raftq-39"
      - "raftq-40"
      - "raftq-41"
      - "raftq-42"
      - "raftq-43"
      - "raftq-44"
      - "raftq-45"
      - "raftq-46"
      - "raftq-47"
      - "raftq-48"
      - "raftq-49"
      - "raftq-50"
      - "raftq-51"
      - "raftq-52"
      - "raftq-53"
      - "raftq-54"
      - "raftq-55"
      - "raftq-56"
      - "raftq-57"
      - "raftq-58"
      - "raftq-59"
      - "raftq-60"
      - "raftq-61"
      - "raftq-62"
      - "raftq-63"
  # Number of members: those whose pods were scaled away are removed.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames:
      - "raftq"
  # Bootstrap record.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, patch]
    resourceNames:
      - "raftq-bootstrap"
  # Shared secret of the members and token of the clients.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames:
      - "raftq-auth"
  # To see whether the Services route to the next leader, before the previous one ends.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  # Changes of leader, for `kubectl describe pod`.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: "raftq-leader-direct"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
rules:
  # `delete`: some clusters allow only to those who may delete an object to change its owner. `restricted`: OpenShift
  # asks for it.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices, endpointslices/restricted]
    verbs: [create, patch, delete]
    resourceNames:
      - "raftq-leader-direct-ipv4"
      - "raftq-leader-direct-ipv6"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "raftq"
subjects:
  - kind: ServiceAccount
    name: "raftq"
    namespace: "raftq"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: "raftq-leader-direct"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: "raftq-leader-direct"
subjects:
  - kind: ServiceAccount
    name: "raftq"
    namespace: "raftq"

---
# Discovery among the members. Includes pods that are not ready, because members become ready only after they found each other.
apiVersion: v1
kind: Service
metadata:
  name: "raftq-headless"
  namespace: "raftq"
  labels:
    app.kubernetes.io/component: headless
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: 0.3.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
  ports:
    - name: raft
      port: 7400
      targetPort: raft
      appProtocol: tcp
    - name: http
      port: 7480
      targetPort: http
      appProtocol: http
---
# Any ready pod: it answers, or forwards to the leader.
apiVersion: v1
kind: Service
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/component: members
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: 0.3.0
spec:
  type: "ClusterIP"
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
  ports:
    - name: http
      port: 7480
      targetPort: http
      appProtocol: http
---
# The leader's pod: a new leader removes the label from all other pods before it labels its own.
apiVersion: v1
kind: Service
metadata:
  name: "raftq-leader"
  namespace: "raftq"
  labels:
    app.kubernetes.io/component: leader
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: 0.3.0
spec:
  type: "ClusterIP"
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    "role": leader
  ports:
    - name: http
      port: 7480
      targetPort: http
      appProtocol: http
---
# The followers, for reads.
apiVersion: v1
kind: Service
metadata:
  name: "raftq-followers"
  namespace: "raftq"
  labels:
    app.kubernetes.io/component: followers
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: 0.3.0
spec:
  type: ClusterIP
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    "role": follower
  ports:
    - name: http
      port: 7480
      targetPort: http
      appProtocol: http
---
# The leader's pod, which writes its address into an EndpointSlice of its own: no pod has the labels of this selector.
apiVersion: v1
kind: Service
metadata:
  name: "raftq-leader-direct"
  namespace: "raftq"
  labels:
    app.kubernetes.io/component: direct
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: 0.3.0
spec:
  type: "ClusterIP"
  publishNotReadyAddresses: false
  selector:
    raftq.io/direct: written-by-the-leader
  ports:
    - name: http
      port: 7480
      targetPort: http
      appProtocol: http

---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "raftq"
  namespace: "raftq"
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: "raftq"
    app.kubernetes.io/version: "0.3.0"
spec:
  replicas: 3
  serviceName: "raftq-headless"
  # Members are ready only when a quorum runs, so no pod may wait for another one to be ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy:
    whenScaled: Retain
    whenDeleted: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: raftq
      app.kubernetes.io/instance: "raftq"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftq
        app.kubernetes.io/instance: "raftq"
      annotations:
        kubectl.kubernetes.io/default-container: agent
    spec:
      serviceAccountName: "raftq"
      # The agent mounts a token of its own. Other containers get none, except in a release that 8fbebe1 installed.
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 56
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        -
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: raftq
              app.kubernetes.io/instance: "raftq"
        -
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: raftq
              app.kubernetes.io/instance: "raftq"
      containers:
        - name: agent
          image: "localhost/raftq:0.3.0"
          args:
            - agent
          env:
            - name: RAFTQ_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: RAFTQ_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RAFTQ_POD_UID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.uid
            - name: RAFTQ_SERVICE
              value: "raftq-headless"
            - name: RAFTQ_KUBERNETES
              value: "on"
            - name: RAFTQ_INITIAL_CLUSTER_SIZE
              valueFrom:
                configMapKeyRef:
                  name: "raftq-initial-cluster"
                  key: size
            - name: RAFTQ_FIRST_ORDINAL
              valueFrom:
                configMapKeyRef:
                  name: "raftq-initial-cluster"
                  key: first-ordinal
            # From the pod's own label, which kustomize may change.
            - name: INSTANCE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['app.kubernetes.io/instance']
            - name: RAFTQ_POD_SELECTOR
              value: app.kubernetes.io/name=raftq,app.kubernetes.io/instance=$(INSTANCE)
            - name: RAFTQ_LABEL_KEY
              value: "role"
            - name: RAFTQ_DIRECT_ROUTE
              value: "raftq-leader-direct"
            - name: RAFTQ_DIRECT_ROUTE_PORTS
              value: "http=7480"
            - name: RAFTQ_POD_IPS
              valueFrom:
                fieldRef:
                  fieldPath: status.podIPs
            - name: RAFTQ_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: RAFTQ_PROFILE
              value: "fast"
            - name: RAFTQ_LEASE_READS
              value: "off"
            
            - name: RAFTQ_AUTH_SECRET
              value: /etc/raftq/auth
            - name: RAFTQ_PEER_SECRET_FILE
              value: /data/raftq.secret
            - name: RAFTQ_TOKEN_FILE
              value: /data/raftq.token
            - name: RAFTQ_AUTH_WRITES
              value: "on"
            - name: RAFTQ_AUTH_READS
              value: "off"
            - name: RAFTQ_LOG_FORMAT
              value: "json"
            - name: RAFTQ_LOG_LEVEL
              value: "info"
          ports:
            - name: raft
              containerPort: 7400
            - name: http
              containerPort: 7480
          startupProbe:
            httpGet:
              path: /startupz
              port: http
            failureThreshold: 300
            periodSeconds: 1
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            failureThreshold: 3
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            failureThreshold: 3
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 96Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: data
              mountPath: /data
            - name: kubernetes-api
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
            - name: auth
              mountPath: /etc/raftq/auth
              readOnly: true
      volumes:
        - name: kubernetes-api
          projected:
            defaultMode: 292 # 0444
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
                  items:
                    - key: ca.crt
                      path: ca.crt
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef:
                        fieldPath: metadata.namespace
        - name: auth
          secret:
            secretName: "raftq-auth"
            defaultMode: 292 # 0444
            optional: true # the agent waits for the values, or has copies of them
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # Without the chart version: a claim template cannot be changed by an upgrade.
        labels:
          app.kubernetes.io/name: raftq
          app.kubernetes.io/instance: "raftq"
      spec:
        accessModes:
          - "ReadWriteOnce"
        resources:
          requests:
            storage: "1Gi"
