# Lets the Prometheus Operator scrape the agents and proxies. List this component after the sidecar component.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - pod-monitor.yaml
replacements:
  - source: {kind: StatefulSet, fieldPath: metadata.name}
    targets:
      - select: {kind: PodMonitor, name: NAME-raftq}
        fieldPaths:
          - metadata.name
          - metadata.labels.[raftq.io/sidecar]
          - spec.selector.matchLabels.[raftq.io/sidecar]
        options: {delimiter: "-"}
