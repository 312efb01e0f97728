# What the agent needs in the pod. No immutable field of the StatefulSet changes.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: NAME
  labels:
    raftq.io/sidecar: NAME
spec:
  template:
    metadata:
      labels:
        raftq.io/sidecar: NAME
    spec:
      # A separate account, because other pods may share the previous one and must not get the agent's permissions.
      serviceAccountName: NAME-raftq
      # Kubernetes fills in this deprecated alias. Unless it is listed here, `kubectl apply` of the original manifest
      # leaves it in place, and the pods keep the agent's account.
      serviceAccount: NAME-raftq
      # Only the agent's container mounts a token.
      automountServiceAccountToken: false
      # The kubelet creates a missing subPath with the mode that the volume's root has at that moment. This container
      # runs first, so it gets the directory created just after fsGroup has made the root writable for the group, and
      # before the application can make the root private again. It only prints the version.
      initContainers:
        - name: raftq-volume
          image: localhost/raftq:0.16.0
          args: [--version]
          # The agent's values, so that the pod needs no more resources and satisfies the same quotas.
          resources:
            limits: {memory: 512Mi}
            requests: {cpu: 50m, memory: 96Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: VOLUME, mountPath: /data, subPath: raftq}
      volumes:
        - name: raftq-kubernetes-api
          projected:
            defaultMode: 292 # 0444
            sources:
              - serviceAccountToken: {path: token}
              - configMap:
                  name: kube-root-ca.crt
                  items: [{key: ca.crt, path: ca.crt}]
              - downwardAPI:
                  items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
        - name: raftq-auth
          secret:
            secretName: NAME-auth
            defaultMode: 292 # 0444
            optional: true # the agent waits for the Secret's data, or uses its copies
        # The copies of the credentials, which include the CA's key. The application could read them on its volume.
        - name: raftq-credentials
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
