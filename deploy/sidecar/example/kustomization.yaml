# Adds the component, which is copied to raftq-sidecar, to the StatefulSet and the headless Service in store.yaml.
# The Service's other ports must have names, and its clients also get the addresses of unready pods. If it is not
# headless, omit the first patch. Do not use namePrefix or nameSuffix.
namespace: shop
resources: [store.yaml]
components: [raftq-sidecar]
images:
  - {name: localhost/raftq, newName: registry.example.org/raftq, newTag: 0.16.0}
patches:
  # The agents find each other through the Service in the StatefulSet's serviceName, even in unready pods.
  - patch: |
      apiVersion: v1
      kind: Service
      metadata: {name: store}
      spec:
        publishNotReadyAddresses: true
        ports: [{name: raft, port: 7400, protocol: TCP}]
    target: {kind: Service, name: store}
  # The agent may need 60 seconds to shut down. If your period is longer, add the drain time of 3 seconds to it.
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: store}
      spec:
        template:
          spec:
            terminationGracePeriodSeconds: 63
    target: {kind: StatefulSet}
