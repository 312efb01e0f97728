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
        # Alerts and dashboards use the label `cluster` to distinguish raftq clusters.
        - sourceLabels: [__meta_kubernetes_pod_label_raftq_io_sidecar]
          targetLabel: cluster
    # This endpoint has no targets unless you add the proxy.
    - port: proxy-metrics
      path: /metrics
      scheme: http
      relabelings:
        # A proxy does not get the label `cluster`, so that no alert or dashboard counts it as a member.
        - sourceLabels: [__meta_kubernetes_pod_label_raftq_io_sidecar]
          targetLabel: proxy_cluster
