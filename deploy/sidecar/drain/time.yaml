# An input for Kustomize, which is never applied (local-config).
apiVersion: raftq.io/v1
kind: DrainTime
metadata:
  name: NAME-drain
  labels: {raftq.io/sidecar: NAME}
  annotations: {config.kubernetes.io/local-config: "true"}
sleep: {seconds: 3}
