# Routes to the web server in the leader's pod. Create it in the namespace of the Helm release.
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector:
    app.kubernetes.io/name: raftq
    app.kubernetes.io/instance: raftq # the name of the Helm release
    role: leader
  ports:
    - name: web
      port: 80
      targetPort: web
