# Helm values that route http://raftq-leader to the web server in the leader's pod. Use them together with values.yaml.
leaderPorts:
  - {port: 80, targetPort: web}
