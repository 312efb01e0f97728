apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: NAME-raftq
  labels: {raftq.io/sidecar: NAME}
spec:
  selector:
    matchLabels: {raftq.io/sidecar: NAME}
  podMetricsEndpoints:
    - port: raftq-http
      path: /metrics
      scheme: http
      relabelings:
        # These two labels distinguish raftq clusters. Some monitoring systems overwrite `cluster`.
        # `action` is the CRD's default, without which Argo CD reports a difference after a server-side apply.
        - sourceLabels: [__meta_kubernetes_pod_label_raftq_io_sidecar]
          targetLabel: cluster
          action: replace
        - sourceLabels: [__meta_kubernetes_pod_label_raftq_io_sidecar]
          targetLabel: raftq_cluster
          action: replace
    # This endpoint has no targets unless you add the proxy.
    - port: proxy-metrics
      path: /metrics
      scheme: http
      relabelings:
        # A proxy does not get the agents' labels, so that no alert or dashboard counts it as a member.
        - sourceLabels: [__meta_kubernetes_pod_label_raftq_io_sidecar]
          targetLabel: proxy_cluster
          action: replace
