# Fills in the placeholders NAME, SERVICE and VOLUME from the StatefulSet.
- source: {kind: StatefulSet, fieldPath: metadata.name}
  targets:
    - select: {kind: StatefulSet}
      fieldPaths:
        - spec.template.metadata.labels.[raftq.io/sidecar]
        - spec.template.spec.serviceAccountName
        - spec.template.spec.serviceAccount
        - spec.template.spec.volumes.[name=^raftq-auth$].secret.secretName
      options: {delimiter: "-"}
    - select: {kind: StatefulSet}
      fieldPaths:
        - spec.template.spec.containers.[name=^agent$].env.[name=RAFTQ_POD_SELECTOR].value
      options: {delimiter: "=", index: 1}
    - select: {kind: Role, name: NAME-raftq}
      fieldPaths: [rules.*.resourceNames.*]
      options: {delimiter: "-"}
    - select: {kind: RoleBinding, name: NAME-raftq}
      fieldPaths: [roleRef.name, subjects.0.name]
      options: {delimiter: "-"}
    - select: {labelSelector: raftq.io/sidecar=NAME}
      reject: [{kind: StatefulSet}]
      fieldPaths: [metadata.name]
      options: {delimiter: "-"}
    - select: {labelSelector: raftq.io/sidecar=NAME}
      fieldPaths:
        - metadata.labels.[raftq.io/sidecar]
- source: {kind: StatefulSet, fieldPath: spec.serviceName}
  targets:
    - select: {kind: StatefulSet}
      fieldPaths:
        - spec.template.spec.containers.[name=^agent$].env.[name=RAFTQ_SERVICE].value
- source: {kind: StatefulSet, fieldPath: spec.volumeClaimTemplates.0.metadata.name}
  targets:
    - select: {kind: StatefulSet}
      fieldPaths:
        - spec.template.spec.containers.[name=^agent$].volumeMounts.0.name
        - spec.template.spec.initContainers.[name=^raftq-volume$].volumeMounts.0.name
