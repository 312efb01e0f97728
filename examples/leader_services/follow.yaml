# Leader Services for workloads that elect their own leader. Each Service routes to the pod that its workload has
# elected.

# For a program that uses a Kubernetes Lease for leader election, as client-go does. In this example, both the Lease and
# the program's existing Service are named `controller`.
apiVersion: v1
kind: Service
metadata:
  name: controller-leader
  labels: {raftq.io/leader-of: controller}
  annotations: {raftq.io/follow: lease/controller}
spec: {selector: {raftq.io/direct: written-by-the-leader}, ports: [{port: 80}]}
---
# For PostgreSQL with Patroni, whose API responds to /primary with status 200 only on the primary. For Vault, use the
# annotation value http:8200/v1/sys/health.
apiVersion: v1
kind: Service
metadata:
  name: postgres-leader
  labels: {raftq.io/leader-of: postgres}
  annotations: {raftq.io/follow: "http:8008/primary"}
spec: {selector: {raftq.io/direct: written-by-the-leader}, ports: [{name: postgres, port: 5432}]}
