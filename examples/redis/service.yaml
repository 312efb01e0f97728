# Routes to the leader's Redis through the proxy. Create it in the namespace of the Helm release.
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq
    role: leader
  # The proxy of an unready pod still works. Set this only if every port of the Service routes to the proxy.
  publishNotReadyAddresses: true
  ports:
    - name: redis
      port: 6379
      targetPort: redis-proxy
