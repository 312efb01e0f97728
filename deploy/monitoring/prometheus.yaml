# Generated from deploy/helm/raftq for the Helm release raftq in the namespace raftq. For another release, run:
#
#     deploy/monitoring/without_operator.py --release NAME --namespace NAMESPACE --values FILE --output FOLDER
rule_files: [alerts.yaml]
scrape_configs:
- job_name: raftq/raftq
  scrape_interval: 15s
  metrics_path: /metrics
  scheme: http
  kubernetes_sd_configs:
  - role: pod
    namespaces:
      names: [raftq]
  relabel_configs:
  - source_labels: [__meta_kubernetes_pod_phase]
    regex: Succeeded|Failed
    action: drop
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name]
    regex: raftq|raftq-node-proxy
    action: keep
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
    regex: raftq
    action: keep
  - source_labels: [__meta_kubernetes_pod_container_port_number]
    regex: '7480'
    action: keep
  - source_labels: [__meta_kubernetes_namespace]
    target_label: namespace
  - source_labels: [__meta_kubernetes_pod_name]
    target_label: pod
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
    target_label: cluster
    action: replace
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
    target_label: raftq_cluster
    action: replace
- job_name: raftq/raftq/proxy-metrics
  scrape_interval: 15s
  metrics_path: /metrics
  kubernetes_sd_configs:
  - role: pod
    namespaces:
      names: [raftq]
  relabel_configs:
  - source_labels: [__meta_kubernetes_pod_phase]
    regex: Succeeded|Failed
    action: drop
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name]
    regex: raftq|raftq-node-proxy
    action: keep
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
    regex: raftq
    action: keep
  - source_labels: [__meta_kubernetes_pod_container_port_name]
    regex: proxy-metrics
    action: keep
  - source_labels: [__meta_kubernetes_namespace]
    target_label: namespace
  - source_labels: [__meta_kubernetes_pod_name]
    target_label: pod
  - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_instance]
    target_label: proxy_cluster
    action: replace
