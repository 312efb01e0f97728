# These policies limit what a compromised agent can do with its RBAC permissions. RBAC can only allow or deny patching a
# whole pod, whereas the policies check which fields change, and to which pod the request's service account token is
# bound.
#
#     kubectl apply --filename deploy/manifests/admission.yaml
#
# A cluster administrator applies this file once, and again before each upgrade of raftq. It covers all installations
# in the Kubernetes cluster, and needs Kubernetes 1.30 or later.
#
# The policies recognize the agents by their ServiceAccount, or by the names of their pods. Pods, Secrets and ConfigMaps
# are checked only if they have the label app.kubernetes.io/name=raftq or raftq.io/sidecar, so other workloads with
# similar names are not affected.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftq-pods
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [pods]
  matchConditions:
    - name: pod-of-the-chart-or-with-the-sidecar
      expression: >-
        has(oldObject.metadata.labels) && oldObject.metadata.labels.exists(k,
          k == 'raftq.io/sidecar' || k == 'app.kubernetes.io/name' && oldObject.metadata.labels[k] == 'raftq')
    - name: by-the-account-of-the-agents
      expression: >-
        request.userInfo.username ==
        'system:serviceaccount:' + request.namespace + ':' + oldObject.spec.serviceAccountName
  variables:
    - name: own
      expression: >-
        has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-uid' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/pod-uid'][0] == oldObject.metadata.uid
    - name: role
      expression: >-
        oldObject.spec.containers.filter(c, c.name == 'agent')[0].env.filter(e, e.name == 'RAFTQ_LABEL_KEY')[0].value
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: oldLabels
      expression: "has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"
    - name: annotations
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: oldAnnotations
      expression: "has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"
    - name: term
      expression: >-
        'raftq.io/term' in variables.annotations &&
        variables.annotations['raftq.io/term'].matches('^[0-9]{1,18}$')
        ? int(variables.annotations['raftq.io/term']) : 0
    - name: oldTerm
      expression: >-
        'raftq.io/term' in variables.oldAnnotations &&
        variables.oldAnnotations['raftq.io/term'].matches('^[0-9]{1,18}$')
        ? int(variables.oldAnnotations['raftq.io/term']) : 0
  validations:
    - message: a raftq agent must not change the spec, finalizers or owner references of a pod
      expression: >-
        object.spec == oldObject.spec &&
        has(object.metadata.finalizers) == has(oldObject.metadata.finalizers) &&
        (!has(object.metadata.finalizers) || object.metadata.finalizers == oldObject.metadata.finalizers) &&
        has(object.metadata.ownerReferences) == has(oldObject.metadata.ownerReferences) &&
        (!has(object.metadata.ownerReferences) || object.metadata.ownerReferences == oldObject.metadata.ownerReferences)
    - message: a raftq agent must not change any pod label except the role label
      expression: >-
        variables.labels.all(k, k == variables.role ||
          k in variables.oldLabels && variables.labels[k] == variables.oldLabels[k]) &&
        variables.oldLabels.all(k, k == variables.role || k in variables.labels)
    - message: a raftq agent must not change any pod annotation except raftq.io/term and raftq.io/cluster
      expression: >-
        variables.annotations.all(k, k in ['raftq.io/term', 'raftq.io/cluster'] ||
          k in variables.oldAnnotations && variables.annotations[k] == variables.oldAnnotations[k]) &&
        variables.oldAnnotations.all(k, k in ['raftq.io/term', 'raftq.io/cluster'] || k in variables.annotations)
    - message: a raftq agent may set the leader label only on its own pod
      expression: >-
        variables.own || !(variables.role in variables.labels) || variables.labels[variables.role] != 'leader'
    # An old term that exceeds the new one by more than 2^32 cannot have come from an agent, so an agent may correct it.
    - message: a raftq agent must not decrease the annotation raftq.io/term of a pod
      expression: variables.term >= variables.oldTerm || variables.oldTerm - variables.term > 4294967296
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftq-pods
spec:
  policyName: raftq-pods
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftq-secrets
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [secrets]
  matchConditions:
    - name: object-of-the-chart-or-of-the-sidecar
      expression: >-
        has(oldObject.metadata.labels) && oldObject.metadata.labels.exists(k,
          k == 'raftq.io/sidecar' || k == 'app.kubernetes.io/name' && oldObject.metadata.labels[k] == 'raftq')
    - name: by-a-pod-of-the-same-cluster
      expression: >-
        has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-name' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/pod-name'].exists(pod, pod.contains('-') &&
          (request.name == pod.substring(0, pod.lastIndexOf('-')) + '-auth' ||
            has(oldObject.metadata.labels) && 'raftq.io/sidecar' in oldObject.metadata.labels &&
            oldObject.metadata.labels['raftq.io/sidecar'] == pod.substring(0, pod.lastIndexOf('-'))))
  validations:
    - message: a raftq agent may only add missing values to its Secret, not change existing ones or make it immutable
      expression: >-
        has(object.immutable) == has(oldObject.immutable) && (!has(oldObject.data) || has(object.data) &&
        oldObject.data.all(k, size(oldObject.data[k]) == 0 || k in object.data && object.data[k] == oldObject.data[k]))
    # Without the labels, this policy would not apply to the next update.
    - message: a raftq agent must not change the labels of its Secret
      expression: has(object.metadata.labels) && object.metadata.labels == oldObject.metadata.labels
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftq-secrets
spec:
  policyName: raftq-secrets
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftq-bootstrap-records
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [configmaps]
  matchConditions:
    - name: object-of-the-chart-or-of-the-sidecar
      expression: >-
        has(oldObject.metadata.labels) && oldObject.metadata.labels.exists(k,
          k == 'raftq.io/sidecar' || k == 'app.kubernetes.io/name' && oldObject.metadata.labels[k] == 'raftq')
    - name: by-a-pod-of-the-same-cluster
      expression: >-
        has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-name' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/pod-name'].exists(pod, pod.contains('-') &&
          request.name == pod.substring(0, pod.lastIndexOf('-')) + '-bootstrap')
  variables:
    - name: oldTerm
      expression: >-
        has(oldObject.data) && 'term' in oldObject.data && oldObject.data['term'].matches('^[0-9]{1,10}$')
        ? int(oldObject.data['term']) : 0
  validations:
    - message: a raftq agent must keep the keys cluster and term in the bootstrap ConfigMap, and not decrease the term
      expression: >-
        has(object.data) && 'cluster' in object.data && size(object.data['cluster']) > 0 &&
        'term' in object.data && object.data['term'].matches('^[0-9]{1,10}$') &&
        int(object.data['term']) >= variables.oldTerm
    # Without the labels, this policy would not apply to the next update.
    - message: a raftq agent must not change the labels of the bootstrap ConfigMap
      expression: has(object.metadata.labels) && object.metadata.labels == oldObject.metadata.labels
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftq-bootstrap-records
spec:
  policyName: raftq-bootstrap-records
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftq-endpointslices
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [endpointslices]
  matchConditions:
    - name: by-a-pod-of-the-same-cluster
      expression: >-
        has(object.metadata.name) &&
        has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-name' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/pod-name'].exists(pod, pod.contains('-') &&
          object.metadata.name.matches(
            '^' + pod.substring(0, pod.lastIndexOf('-')) + '-(leader-direct-ipv.*|bridge-[0-9]+-ipv[46])$'))
  variables:
    - name: empty
      expression: "!has(object.endpoints) || dyn(object.endpoints) == null || size(object.endpoints) == 0"
    - name: bridge
      expression: object.metadata.name.matches('-bridge-[0-9]+-ipv[46]$')
    - name: writer
      expression: request.userInfo.extra['authentication.kubernetes.io/pod-name'][0]
    - name: labels
      expression: "has(object.metadata.labels) ? object.metadata.labels : {}"
    - name: annotations
      expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"
    - name: oldAnnotations
      expression: >-
        oldObject != null && has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}
    - name: term
      expression: >-
        'raftq.io/term' in variables.annotations &&
        variables.annotations['raftq.io/term'].matches('^[0-9]{1,18}$')
        ? int(variables.annotations['raftq.io/term']) : 0
    - name: oldTerm
      expression: >-
        'raftq.io/term' in variables.oldAnnotations &&
        variables.oldAnnotations['raftq.io/term'].matches('^[0-9]{1,18}$')
        ? int(variables.oldAnnotations['raftq.io/term']) : 0
  validations:
    - message: a raftq agent may put only one address of one pod into an EndpointSlice of the direct route or the bridge
      expression: >-
        variables.empty ||
        size(object.endpoints) == 1 && size(object.endpoints[0].addresses) == 1 && has(object.endpoints[0].targetRef)
    - message: a raftq agent may put only its own pod into an EndpointSlice of the direct route
      expression: >-
        variables.empty || variables.bridge || object.endpoints.all(e, has(e.targetRef) && has(e.targetRef.uid) &&
          e.targetRef.uid == request.userInfo.extra['authentication.kubernetes.io/pod-uid'][0])
    # An agent copies the endpoint of the former leader.
    - message: a raftq agent may put only a pod of its own StatefulSet into an EndpointSlice of the bridge
      expression: >-
        variables.empty || !variables.bridge || object.endpoints.all(e, has(e.targetRef) &&
          has(e.targetRef.kind) && e.targetRef.kind == 'Pod' &&
          has(e.targetRef.namespace) && e.targetRef.namespace == request.namespace &&
          has(e.targetRef.name) && e.targetRef.name.matches(
            '^' + variables.writer.substring(0, variables.writer.lastIndexOf('-')) + '-[0-9]+$'))
    - message: a raftq agent must not decrease the annotation raftq.io/term of an EndpointSlice
      expression: variables.term >= variables.oldTerm || variables.oldTerm - variables.term > 4294967296
    - message: a raftq agent may use the EndpointSlices of the direct route only for the Service NAME-leader-direct
      expression: >-
        variables.empty || variables.bridge ||
        'kubernetes.io/service-name' in variables.labels &&
        object.metadata.name == variables.labels['kubernetes.io/service-name'] + '-' + object.addressType.lowerAscii()
    # Without this label, the policy raftq-bridge would not apply.
    - message: a raftq agent must label its EndpointSlices with endpointslice.kubernetes.io/managed-by=raftq
      expression: >-
        variables.empty || 'endpointslice.kubernetes.io/managed-by' in variables.labels &&
        variables.labels['endpointslice.kubernetes.io/managed-by'] == 'raftq'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftq-endpointslices
spec:
  policyName: raftq-endpointslices
  validationActions: [Deny]
---
# A label assigns each EndpointSlice of the bridge to a Service, so RBAC cannot limit which Services an agent joins. The
# API server evaluates this policy once for each Service in the slice's namespace, with that Service as `params`.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftq-bridge
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: v1, kind: Service}
  matchConstraints:
    # This spares the many EndpointSlices of Kubernetes' own controllers the evaluation for each Service.
    objectSelector:
      matchLabels: {endpointslice.kubernetes.io/managed-by: raftq}
    resourceRules:
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [endpointslices]
  matchConditions:
    - name: slice-of-this-service
      expression: >-
        has(object.metadata.labels) && 'kubernetes.io/service-name' in object.metadata.labels &&
        object.metadata.labels['kubernetes.io/service-name'] == params.metadata.name
    - name: by-a-pod-of-the-same-cluster
      expression: >-
        has(object.metadata.name) &&
        has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-name' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/pod-name'].exists(pod, pod.contains('-') &&
          object.metadata.name.matches('^' + pod.substring(0, pod.lastIndexOf('-')) + '-bridge-[0-9]+-ipv[46]$'))
  validations:
    # The key of the leader label differs between installations, so only its value is checked.
    - message: a raftq agent may add a pod only to Services whose selector has the value leader
      expression: >-
        !has(object.endpoints) || dyn(object.endpoints) == null || size(object.endpoints) == 0 ||
        has(params.spec.selector) && params.spec.selector.exists(k, params.spec.selector[k] == 'leader')
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftq-bridge
spec:
  policyName: raftq-bridge
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: raftq-leader-services
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE, DELETE]
        resources: [endpointslices]
  matchConditions:
    # Agents are recognized by the verb `route`, which their Role grants. An account that also has the verb `administer`
    # has wildcard permissions, and is not an agent. The permission check is skipped for Kubernetes' own controllers
    # (accounts in kube-system whose token is not bound to a pod), because they write many EndpointSlices.
    - name: by-an-agent
      expression: >-
        request.userInfo.username.startsWith('system:serviceaccount:') &&
        (!request.userInfo.username.startsWith('system:serviceaccount:kube-system:') ||
          has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-name' in request.userInfo.extra) &&
        authorizer.group('raftq.io').resource('leaderservices').namespace(request.namespace)
          .check('route').allowed() &&
        !authorizer.group('raftq.io').resource('leaderservices').namespace(request.namespace)
          .check('administer').allowed()
  variables:
    - name: after
      expression: "object != null ? object : oldObject"
    - name: before
      expression: "oldObject != null ? oldObject : object"
    - name: service
      expression: >-
        has(variables.after.metadata.labels) && 'kubernetes.io/service-name' in variables.after.metadata.labels
        ? variables.after.metadata.labels['kubernetes.io/service-name'] : ''
    # The policies raftq-endpointslices and raftq-bridge check these slices, which exist only in the agent's namespace.
    - name: ownBridge
      expression: >-
        request.userInfo.username.startsWith('system:serviceaccount:' + request.namespace + ':') &&
        has(request.userInfo.extra) && 'authentication.kubernetes.io/pod-name' in request.userInfo.extra &&
        request.userInfo.extra['authentication.kubernetes.io/pod-name'].exists(pod, pod.contains('-') &&
          variables.after.metadata.name.matches(
            '^' + pod.substring(0, pod.lastIndexOf('-')) + '-bridge-[0-9]+-ipv[46]$'))
  validations:
    - message: except for the bridge, a raftq agent may route only Services whose names end in -leader or -leader-direct
      expression: variables.ownBridge || variables.service.matches('-leader(-direct)?$')
    - message: a raftq agent must not write an EndpointSlice that another controller manages
      expression: >-
        has(variables.before.metadata.labels) &&
        'endpointslice.kubernetes.io/managed-by' in variables.before.metadata.labels &&
        variables.before.metadata.labels['endpointslice.kubernetes.io/managed-by'] == 'raftq'
    # Without this rule, an agent could route the chart's own Services to any pod through an additional EndpointSlice,
    # which the policy raftq-endpointslices does not check.
    - message: for the chart's own Services, a raftq agent may write only the slices of the direct route and the bridge
      expression: >-
        variables.ownBridge ||
        !request.userInfo.username.startsWith('system:serviceaccount:' + request.namespace + ':') ||
        !has(request.userInfo.extra) || !('authentication.kubernetes.io/pod-name' in request.userInfo.extra) ||
        !request.userInfo.extra['authentication.kubernetes.io/pod-name'].exists(pod, pod.contains('-') &&
          variables.service.matches('^' + pod.substring(0, pod.lastIndexOf('-')) + '-leader(-direct)?$') &&
          !variables.after.metadata.name.startsWith(pod.substring(0, pod.lastIndexOf('-')) + '-leader-direct-ipv'))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: raftq-leader-services
spec:
  policyName: raftq-leader-services
  validationActions: [Deny]
