# Adds the raftq agent to the only StatefulSet among your resources. See README.md in this folder.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - objects.yaml
components:
  - drain
patches:
  - path: pod.yaml
    target: {kind: StatefulSet}
  - path: agent.yaml
    target: {kind: StatefulSet}
replacements:
  - path: replacements.yaml
