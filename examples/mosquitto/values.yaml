# Helm values that run Mosquitto in every pod of the agents. Clients reach the leader's broker at raftq-leader:1883.
# examples/README.md has all the steps. Subscribers hang if the leader's node is lost: see docs/open-connections.md.
leaderPorts: [1883]

extraContainers:
  - name: mosquitto
    image: docker.io/library/eclipse-mosquitto:2
    # If this probe fails in the leader's pod, the leader hands over to a pod that is Ready.
    readinessProbe:
      exec:
        command: [mosquitto_sub, -t, probe, -E] # exits once the broker has confirmed the subscription
      periodSeconds: 1
      failureThreshold: 2
    resources:
      requests: {cpu: 20m, memory: 16Mi}
    # The image starts as root. These settings fit the `restricted` Pod Security Standard, and 1883 is its user.
    securityContext:
      runAsUser: 1883
      runAsGroup: 1883
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL]}
    volumeMounts:
      - {name: mosquitto, mountPath: /mosquitto/config}

extraVolumes:
  - {name: mosquitto, configMap: {name: mosquitto}}

extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: mosquitto}
    data:
      mosquitto.conf: |
        # Listen on all addresses. This broker stores nothing on disk, and asks for no password.
        listener 1883
        allow_anonymous true
        # The next leader would lack retained and queued messages, so this broker refuses them.
        retain_available false
        max_qos 0
        # The readiness probe would fill the log with its connections.
        connection_messages false
