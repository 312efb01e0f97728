"""The rendered Helm chart, and a real Prometheus for its rules and dashboards."""
