# Three web servers that respond with the name of their pod. The leader Service `web-leader` sends all new connections
# to one of them.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: localhost/raftq:0.16.0 # the raftq image that you built, or any other image with Python
          command: [sh, -c, "mkdir /tmp/w; cd /tmp/w; hostname > index.html; exec python3 -m http.server 8080"]
          resources: {requests: {cpu: 50m}}
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: web-leader, labels: {raftq.io/leader-of: web}}
spec: {selector: {raftq.io/direct: written-by-the-leader}, ports: [{port: 80, targetPort: 8080}]}
