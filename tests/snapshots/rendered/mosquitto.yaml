apiVersion: v1
kind: ConfigMap
metadata:
  name: raftq-bootstrap
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: raftq-initial-cluster
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
data:
  size: '3'
  first-ordinal: '0'
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftq
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: raftq
      app.kubernetes.io/instance: raftq
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: raftq
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
rules:
- apiGroups:
  - ''
  resources:
  - pods
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ''
  resources:
  - pods
  verbs:
  - patch
  resourceNames:
  - raftq-0
  - raftq-1
  - raftq-2
  - raftq-3
  - raftq-4
  - raftq-5
  - raftq-6
  - raftq-7
  - raftq-8
  - raftq-9
  - raftq-10
  - raftq-11
  - raftq-12
  - raftq-13
  - raftq-14
  - raftq-15
  - raftq-16
  - raftq-17
  - raftq-18
  - raftq-19
  - raftq-20
  - raftq-21
  - raftq-22
  - raftq-23
  - raftq-24
  - raftq-25
  - raftq-26
  - raftq-27
  - raftq-28
  - raftq-29
  - raftq-30
  - raftq-31
  - raftq-32
  - raftq-33
  - raftq-34
  - raftq-35
  - raftq-36
  - raftq-37
  - raftq-38
  - raftq-39
  - raftq-40
  - raftq-41
  - raftq-42
  - raftq-43
  - raftq-44
  - raftq-45
  - raftq-46
  - raftq-47
  - raftq-48
  - raftq-49
  - raftq-50
  - raftq-51
  - raftq-52
  - raftq-53
  - raftq-54
  - raftq-55
  - raftq-56
  - raftq-57
  - raftq-58
  - raftq-59
  - raftq-60
  - raftq-61
  - raftq-62
  - raftq-63
- apiGroups:
  - apps
  resources:
  - statefulsets
  verbs:
  - get
  resourceNames:
  - raftq
- apiGroups:
  - ''
  resources:
  - configmaps
  verbs:
  - get
  - patch
  resourceNames:
  - raftq-bootstrap
- apiGroups:
  - ''
  resources:
  - secrets
  verbs:
  - get
  - patch
  resourceNames:
  - raftq-auth
- apiGroups:
  - ''
  resources:
  - services
  verbs:
  - list
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
- apiGroups:
  - ''
  resources:
  - events
  verbs:
  - create
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: raftq-bridge
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
rules:
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  - endpointslices/restricted
  verbs:
  - create
  - patch
  - delete
  resourceNames:
  - raftq-bridge-0-ipv4
  - raftq-bridge-0-ipv6
  - raftq-bridge-1-ipv4
  - raftq-bridge-1-ipv6
  - raftq-bridge-2-ipv4
  - raftq-bridge-2-ipv6
  - raftq-bridge-3-ipv4
  - raftq-bridge-3-ipv6
  - raftq-bridge-4-ipv4
  - raftq-bridge-4-ipv6
  - raftq-bridge-5-ipv4
  - raftq-bridge-5-ipv6
  - raftq-bridge-6-ipv4
  - raftq-bridge-6-ipv6
  - raftq-bridge-7-ipv4
  - raftq-bridge-7-ipv6
  - raftq-bridge-8-ipv4
  - raftq-bridge-8-ipv6
  - raftq-bridge-9-ipv4
  - raftq-bridge-9-ipv6
  - raftq-bridge-10-ipv4
  - raftq-bridge-10-ipv6
  - raftq-bridge-11-ipv4
  - raftq-bridge-11-ipv6
  - raftq-bridge-12-ipv4
  - raftq-bridge-12-ipv6
  - raftq-bridge-13-ipv4
  - raftq-bridge-13-ipv6
  - raftq-bridge-14-ipv4
  - raftq-bridge-14-ipv6
  - raftq-bridge-15-ipv4
  - raftq-bridge-15-ipv6
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: raftq-leader-direct
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
rules:
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  - endpointslices/restricted
  verbs:
  - create
  - patch
  - delete
  resourceNames:
  - raftq-leader-direct-ipv4
  - raftq-leader-direct-ipv6
- apiGroups:
  - ''
  resources:
  - services
  verbs:
  - watch
  resourceNames:
  - raftq-leader-direct
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: raftq
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: raftq
subjects:
- kind: ServiceAccount
  name: raftq
  namespace: here
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: raftq-bridge
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: raftq-bridge
subjects:
- kind: ServiceAccount
  name: raftq
  namespace: here
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: raftq-leader-direct
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: raftq-leader-direct
subjects:
- kind: ServiceAccount
  name: raftq
  namespace: here
---
apiVersion: v1
kind: Secret
metadata:
  name: raftq-auth
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
type: Opaque
---
apiVersion: v1
kind: Service
metadata:
  name: raftq
  namespace: here
  labels:
    app.kubernetes.io/component: members
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: VERSION
    helm.sh/chart: raftq-VERSION
spec:
  type: ClusterIP
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
  ports:
  - name: http
    port: 7480
    targetPort: http
    appProtocol: tcp
---
apiVersion: v1
kind: Service
metadata:
  name: raftq-followers
  namespace: here
  labels:
    app.kubernetes.io/component: followers
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: VERSION
    helm.sh/chart: raftq-VERSION
spec:
  type: ClusterIP
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    role: follower
  ports:
  - name: http
    port: 7480
    targetPort: http
    appProtocol: tcp
---
apiVersion: v1
kind: Service
metadata:
  name: raftq-headless
  namespace: here
  labels:
    app.kubernetes.io/component: headless
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: VERSION
    helm.sh/chart: raftq-VERSION
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
  ports:
  - name: raft
    port: 7400
    targetPort: raft
    appProtocol: tcp
  - name: http
    port: 7480
    targetPort: http
    appProtocol: tcp
  - name: tcp-1883
    port: 1883
    targetPort: 1883
    appProtocol: tcp
---
apiVersion: v1
kind: Service
metadata:
  name: raftq-leader
  namespace: here
  labels:
    app.kubernetes.io/component: leader
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: VERSION
    helm.sh/chart: raftq-VERSION
spec:
  type: ClusterIP
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    role: leader
  ports:
  - name: http
    port: 7480
    targetPort: http
    appProtocol: tcp
  - name: tcp-1883
    port: 1883
    protocol: TCP
    targetPort: raftq-tcp-1883
---
apiVersion: v1
kind: Service
metadata:
  name: raftq-leader-direct
  namespace: here
  labels:
    app.kubernetes.io/component: direct
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: raftq
    app.kubernetes.io/version: VERSION
    helm.sh/chart: raftq-VERSION
  annotations:
    raftq.io/bridge-ports: 'true'
spec:
  type: ClusterIP
  publishNotReadyAddresses: false
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    raftq.io/direct: written-by-the-leader
  ports:
  - name: tcp-1883
    port: 1883
    protocol: TCP
    targetPort: 17883
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: raftq
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftq
  namespace: here
  labels:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    app.kubernetes.io/version: VERSION
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: raftq-VERSION
spec:
  replicas: 3
  serviceName: raftq-headless
  podManagementPolicy: Parallel
  updateStrategy:
    rollingUpdate:
      partition: 0
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy:
    whenScaled: Retain
    whenDeleted: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: raftq
      app.kubernetes.io/instance: raftq
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftq
        app.kubernetes.io/instance: raftq
      annotations:
        argocd.argoproj.io/sync-options: Prune=false
        argocd.argoproj.io/sync-wave: '1'
        kubectl.kubernetes.io/default-container: agent
    spec:
      serviceAccountName: raftq
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 63
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: raftq
            app.kubernetes.io/instance: raftq
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: raftq
            app.kubernetes.io/instance: raftq
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/instance: raftq
                  app.kubernetes.io/name: raftq
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - name: agent
        image: localhost/raftq:VERSION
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
          value: raftq-headless
        - name: RAFTQ_KUBERNETES
          value: 'on'
        - name: RAFTQ_INITIAL_CLUSTER_SIZE
          valueFrom:
            configMapKeyRef:
              name: raftq-initial-cluster
              key: size
        - name: RAFTQ_FIRST_ORDINAL
          valueFrom:
            configMapKeyRef:
              name: raftq-initial-cluster
              key: first-ordinal
        - name: INSTANCE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['app.kubernetes.io/instance']
        - name: RAFTQ_POD_SELECTOR
          value: app.kubernetes.io/name=raftq,app.kubernetes.io/instance=$(INSTANCE)
        - name: RAFTQ_LABEL_KEY
          value: role
        - name: RAFTQ_DIRECT_ROUTE
          value: raftq-leader-direct
        - name: RAFTQ_DIRECT_ROUTE_PORTS
          value: http=7480,tcp-1883=17883/TCP
        - name: RAFTQ_POD_IPS
          valueFrom:
            fieldRef:
              fieldPath: status.podIPs
        - name: RAFTQ_NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: RAFTQ_PROFILE
          value: steady
        - name: RAFTQ_LEASE_READS
          value: 'off'
        - name: RAFTQ_AUTH_SECRET
          value: /etc/raftq/auth
        - name: RAFTQ_PEER_SECRET_FILE
          value: /data/raftq.secret
        - name: RAFTQ_TOKEN_FILE
          value: /data/raftq.token
        - name: RAFTQ_AUTH_WRITES
          value: 'on'
        - name: RAFTQ_AUTH_READS
          value: 'off'
        - name: RAFTQ_HTTP_TLS_CERT
          value: /data/raftq.tls.pem
        - name: RAFTQ_HTTP_TLS_KEY
          value: /data/raftq.tls.pem
        - name: RAFTQ_HTTP_TLS_CA
          value: /data/raftq.ca.crt
        - name: RAFTQ_NAMESPACE_CANDIDATE_LIMIT
          value: '200'
        - name: RAFTQ_NAMESPACE_ELECTION_LIMIT
          value: '100'
        - name: RAFTQ_LOG_FORMAT
          value: json
        - name: RAFTQ_LOG_LEVEL
          value: info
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
          runAsGroup: 65532
          runAsNonRoot: true
          runAsUser: 65532
        volumeMounts:
        - name: data
          mountPath: /data
        - name: kubernetes-api
          mountPath: /var/run/secrets/kubernetes.io/serviceaccount
          readOnly: true
        - name: auth
          mountPath: /etc/raftq/auth
          readOnly: true
      - args:
        - sh
        - -c
        - echo "$CONFIG" > /tmp/config && exec mosquitto -c /tmp/config
        env:
        - name: CONFIG
          value: 'listener 1883

            allow_anonymous true

            retain_available false

            max_qos 0'
        image: docker.io/library/eclipse-mosquitto:2
        lifecycle:
          preStop:
            sleep:
              seconds: 3
        name: mosquitto
        readinessProbe:
          exec:
            command:
            - mosquitto_sub
            - -t
            - probe
            - -E
          periodSeconds: 1
      - name: raftq-proxy
        image: localhost/raftq:VERSION
        args:
        - proxy
        - --listen=:17883
        - --port=1883
        - --close-after=1
        - --follow-held-label
        - --metrics-listen=:7481
        env:
        - name: RAFTQ_SERVER
          value: http://127.0.0.1:7480
        ports:
        - name: raftq-tcp-1883
          containerPort: 17883
        - name: proxy-metrics
          containerPort: 7481
        startupProbe:
          httpGet:
            path: /livez
            port: proxy-metrics
          failureThreshold: 300
          periodSeconds: 1
          timeoutSeconds: 2
        readinessProbe:
          httpGet:
            path: /readyz?agent=1
            port: proxy-metrics
          periodSeconds: 2
          timeoutSeconds: 5
        livenessProbe:
          httpGet:
            path: /livez
            port: proxy-metrics
          initialDelaySeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        lifecycle:
          preStop:
            sleep:
              seconds: 5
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
          runAsGroup: 65532
          runAsNonRoot: true
          runAsUser: 65532
      volumes:
      - name: kubernetes-api
        projected:
          defaultMode: 292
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
          secretName: raftq-auth
          defaultMode: 292
          optional: true
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      labels:
        app.kubernetes.io/name: raftq
        app.kubernetes.io/instance: raftq
      annotations:
        argocd.argoproj.io/compare-options: IgnoreExtraneous
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 1Gi
