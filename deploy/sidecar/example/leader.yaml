# Keep the suffix -leader, because a terminating leader waits until the Service of that name routes to its successor.
# Set publishNotReadyAddresses only if every port leads to the proxy, where clients then wait after a crash.
apiVersion: v1
kind: Service
metadata: {name: store-leader}
spec:
  selector: {raftq.io/sidecar: store, role: leader}
  ports: [{name: store, port: 7000, targetPort: 7000}]
