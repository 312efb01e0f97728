# Additional fields that refer to objects by name, so that the `namePrefix` of an overlay changes them too. Kustomize
# already knows most such fields.
nameReference:
  # The pod label app.kubernetes.io/instance contains the StatefulSet's name, so that each installation selects only its
  # own pods.
  - kind: StatefulSet
    group: apps
    fieldSpecs:
      - path: metadata/labels/app.kubernetes.io\/instance
      - path: spec/selector/app.kubernetes.io\/instance
        kind: Service
      - path: spec/selector/matchLabels/app.kubernetes.io\/instance
      - path: spec/podSelector/matchLabels/app.kubernetes.io\/instance
        kind: NetworkPolicy
      - path: spec/ingress/from/podSelector/matchLabels/app.kubernetes.io\/instance
        kind: NetworkPolicy
      - path: spec/template/metadata/labels/app.kubernetes.io\/instance
        kind: StatefulSet
      - path: spec/template/spec/topologySpreadConstraints/labelSelector/matchLabels/app.kubernetes.io\/instance
        kind: StatefulSet
      - path: spec/template/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm/labelSelector/matchLabels/app.kubernetes.io\/instance
        kind: StatefulSet
      - path: spec/volumeClaimTemplates/metadata/labels/app.kubernetes.io\/instance
        kind: StatefulSet
      - path: rules/resourceNames
        kind: Role
  # RAFTQ_SERVICE contains the name of the Service through which the members discover each other. The Role of
  # the direct route names the Service that the agents may watch.
  - kind: Service
    version: v1
    fieldSpecs:
      - path: spec/template/spec/containers/env/value
        kind: StatefulSet
      - path: rules/resourceNames
        kind: Role
  # The pods that the agents may label.
  - kind: Pod
    version: v1
    fieldSpecs:
      - path: rules/resourceNames
        kind: Role
  # The EndpointSlices that the leader may write.
  - kind: EndpointSlice
    group: discovery.k8s.io
    fieldSpecs:
      - path: rules/resourceNames
        kind: Role
