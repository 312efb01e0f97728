# A Service of your own that routes to the web server in the leader's pod, without the proxy. It is an alternative to
# the Helm value leaderPorts. Create it in the namespace of the Helm release.
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector:
    app.kubernetes.io/name: raftq
    # The name of the StatefulSet: the Helm release's name, or RELEASE-raftq if raftq is a dependency of your chart.
    app.kubernetes.io/instance: raftq
    role: leader
  ports:
    - name: web
      port: 80
      targetPort: web
