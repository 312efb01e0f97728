# An application in the agents' pods. The Service NAME-leader also exposes the application's port, and the application
# reads its role from a file.
image:
  repository: localhost/raftq
  tag: e2e
service:
  extraPorts:
    - name: application
      port: 8080
      targetPort: 8080
extraEnv:
  - name: RAFTQ_APPLICATION_FILE
    value: /shared/leader.json
extraVolumes:
  - name: shared
    emptyDir:
      medium: Memory
extraVolumeMounts:
  - name: shared
    mountPath: /shared
extraContainers:
  - name: application
    image: registry.example/application:1
    volumeMounts:
      - name: shared
        mountPath: /shared
        readOnly: true
    ports:
      - containerPort: 8080
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop: [ALL]
