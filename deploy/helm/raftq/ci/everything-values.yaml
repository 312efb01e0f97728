# Sets most values to something other than their defaults.
fullnameOverride: election
image:
  repository: registry.example/raftq
  tag: "1"
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  pullPolicy: Always
imagePullSecrets:
  - name: registry
replicaCount: 5
profile: steady
nofailover: [0, 4]
leaderPriority: {1: 10, 2: 5}
leaderZone: zone-1
leaseReads: true
expireKeys: {order/: 1h, "session:": 30d}
log:
  format: plain
  level: debug
roleLabel: example.com/duty
clusterDomain: k8s.example
bridge:
  enabled: true
labelHoldSeconds: unlimited
leaderServices:
  enabled: true
  namespaces: [shop, pay]
releaseLeases:
  - shop/orders-operator
  - {lease: kube-system/jobs, pods: jobs, container: manager}
service:
  port: 80
  type: NodePort
  leaderType: LoadBalancer
  annotations:
    example.com/team: storage
  labels:
    example.com/service: any
  leaderAnnotations:
    external-dns.alpha.kubernetes.io/hostname: leader.example.com
  leaderLabels:
    example.com/service: leader
  localAnnotations:
    traefik.ingress.kubernetes.io/service.nativelb: "true"
  followersAnnotations:
    example.com/reads: "yes"
  followersLabels:
    example.com/service: followers
  headlessAnnotations:
    example.com/discovery: "yes"
  headlessLabels:
    example.com/service: headless
  ipFamilyPolicy: SingleStack
  ipFamilies: [IPv4]
  extraPorts:
    - name: metrics
      port: 9090
      targetPort: 9090
auth:
  enabled: true
  reads: true
  adminToken: true
  metricsToken: true
  tokenReview: true
  secretName: raftq-token
tls:
  enabled: true
  only: true
  secretName: raftq-http-certificate
limits:
  namespaceElections: 100
  namespaceCandidates: 200
  namespaceJoinsPerSecond: 200
  clientRequestsPerSecond: 50
  clientConnections: 64
peers:
  authentication: tls
  secretName: raftq-certificate
networkPolicy:
  enabled: false
  allowExternal: false
  meshes: [istio, linkerd]
  egress:
    enabled: true
    apiServerPorts: [6443]
    apiServerCidrs: [10.0.0.0/28]
    extraRules:
      - ports: [{port: 5432}]
proxy:
  ports:
    - {name: web-proxy, port: 8081, targetPort: 8080}
  metricsPort: 9481
  extraArgs: [--close-after=2]
  resources:
    requests:
      cpu: 100m
nodeProxy:
  enabled: false # it needs leaderPorts
  fallback: true
  nodeSelector: {pool: clients}
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: spot, operator: DoesNotExist}]}]
  tolerations: [{key: clients, operator: Exists}]
  priorityClassName: high
  podLabels: {team: shop}
  podAnnotations: {example.org/owner: shop}
  resources:
    requests:
      cpu: 100m
minReadySeconds: 10
monitoring:
  podMonitor:
    enabled: true
    interval: 15s
    scrapeTimeout: 5s
    labels:
      release: prometheus
    relabelings:
      - targetLabel: region
        replacement: eu
    metricRelabelings:
      - sourceLabels: [__name__]
        regex: process_.*
        action: drop
    scheme: https
    tlsConfig:
      insecureSkipVerify: true
  prometheusRule:
    enabled: true
    labels:
      release: prometheus
    excludeRules: [RaftqVersionSkew]
    additionalLabels:
      team: storage
    runbookUrl: https://git.example/raftq/runbooks/ALERT.html
  grafanaDashboard:
    create: true
    namespace: grafana
    labels:
      grafana_dashboard: "yes"
    annotations:
      grafana_folder: Raftq
persistence:
  size: 2Gi
  storageClass: fast
  accessMode: ReadWriteOncePod
  annotations:
    example.com/backup: "yes"
resources:
  requests:
    cpu: 200m
    memory: 128Mi
  limits:
    memory: 1Gi
serviceAccount:
  create: false
  name: election
  annotations: {}
rbac:
  create: true
  singletonNamespaces: [default]
  cli:
    create: true
    subjects:
      - {kind: Group, name: team-shop}
podDisruptionBudget:
  enabled: true
  maxUnavailable: 2
  unhealthyPodEvictionPolicy: IfHealthyBudget
updateStrategy:
  type: OnDelete
terminationGracePeriodSeconds: 60
podSecurityContext:
  runAsNonRoot: true
  runAsUser: null
  runAsGroup: null
  fsGroup: null
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
startupProbe:
  periodSeconds: 2
livenessProbe:
  periodSeconds: 20
readinessProbe:
  periodSeconds: 5
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    labelSelector:
      matchLabels:
        app.kubernetes.io/name: raftq
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 1
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: raftq
nodeSelector:
  kubernetes.io/os: linux
tolerations:
  - key: dedicated
    operator: Exists
priorityClassName: system-cluster-critical
podLabels:
  role: database
  example.com/team: storage
podAnnotations:
  example.com/note: "kept"
extraArgs:
  - --body-limit-bytes=65536
extraEnv:
  - name: RAFTQ_HEARTBEAT_MS
    value: 200
extraInitContainers:
  - name: wait
    image: registry.example/wait:1
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]
extraVolumes:
  - name: scratch
    emptyDir: {}
extraVolumeMounts:
  - name: scratch
    mountPath: /scratch
enabled: true
global:
  imageRegistry: unused.example
drainSeconds: 12
followPodReadiness: false
applicationHealthCheckToleranceSeconds: 2.5
extraVolumeClaimTemplates:
  - metadata:
      name: files
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          storage: 5Gi
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata:
      name: '{{ include "raftq.name" . }}-object'
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: {{ include "raftq.name" . }}-string
backup:
  enabled: true
  schedule: "@hourly"
  keep: 24
  volume:
    persistentVolumeClaim: {claimName: backups}
  upload:
    image: registry.example/rclone:1
    command: [rclone, copy, /backups, "bucket:backups"]
  resources:
    limits:
      cpu: 1
  podAnnotations:
    linkerd.io/inject: disabled
  podLabels:
    example.com/cost-center: "42"
  podSpec:
    priorityClassName: batch
    volumes:
      - {name: key, secret: {secretName: bucket-key}}
