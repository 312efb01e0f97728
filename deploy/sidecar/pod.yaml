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
            optional: true # the agent waits for the Secret's data, or uses the copies on its volume
