alert: RaftqApplicationHookFailing
# A single failure does not fire the alert, because the agent retries a failed hook.
expr: |
  sum by (namespace, cluster) (increase(raftq_application_hooks_total{$release,outcome="failed"}[15m])) >= 2
labels:
  severity: warning
annotations:
  summary: Application hooks are failing in raftq cluster {{ $labels.namespace }}/$name
  description: Hooks that start or stop the application failed {{ $value | printf "%.0f" }} times in the last 15
    minutes. The application may not be running in the leader's pod.
  runbook_url: docs/runbooks/RaftqApplicationHookFailing.md
