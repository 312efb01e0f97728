apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: raftq
resources:
  - raftq.yaml
  - pods.yaml
configurations:
  - names.yaml
images:
  - name: localhost/raftq
    newName: localhost/raftq
    newTag: 0.16.0
