# Keeps the application's containers serving while traffic leaves a terminating pod. This is a separate component so
# that it runs before the agent is added.
#
# Kustomize has no conditions. A container's own `exec` or `httpGet` hook is kept beside the new one, so that Kubernetes
# rejects the StatefulSet instead of silently losing that hook.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - time.yaml
replacements:
  - source: {kind: DrainTime, fieldPath: sleep}
    targets:
      - select: {kind: StatefulSet}
        fieldPaths: [spec.template.spec.containers.*.lifecycle.preStop.sleep]
        options: {create: true}
