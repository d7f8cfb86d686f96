# What platform teams lay over the namespaces of others: objects are changed on their way in. IMAGE and MIRROR are filled in.
---
# Images come from a mirror.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: e2e-images}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {platform: strict}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [CREATE, UPDATE]}
  matchConditions:
    - {name: not-yet, expression: "object.spec.template.spec.containers[0].image == 'IMAGE'"}
  failurePolicy: Fail
  reinvocationPolicy: Never
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: "[JSONPatch{op: 'replace', path: '/spec/template/spec/containers/0/image', value: 'MIRROR'}]"
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: e2e-images}
spec: {policyName: e2e-images}
---
# Pods may run on machines that are kept for somebody.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: e2e-tolerations}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {platform: strict}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}
  failurePolicy: Fail
  reinvocationPolicy: Never
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.tolerations) ? [] : [JSONPatch{op: 'add', path: '/spec/tolerations', value: []}])
          + [JSONPatch{op: 'add', path: '/spec/tolerations/-', value: Object.spec.tolerations{key: 'kept', operator: 'Exists'}}]
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: e2e-tolerations}
spec: {policyName: e2e-tolerations}
---
# Everything says whose it is.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: e2e-owners}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {platform: strict}}
    resourceRules:
      - apiGroups: ["", apps, policy, networking.k8s.io, rbac.authorization.k8s.io]
        apiVersions: [v1]
        resources:
          - configmaps
          - networkpolicies
          - persistentvolumeclaims
          - poddisruptionbudgets
          - pods
          - rolebindings
          - roles
          - secrets
          - serviceaccounts
          - services
          - statefulsets
        operations: [CREATE, UPDATE]
  failurePolicy: Fail
  reinvocationPolicy: Never
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >-
          Object{metadata: Object.metadata{labels: {'platform.example/team': 'shop'},
          annotations: {'platform.example/cost-center': '4711'}}}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: e2e-owners}
spec: {policyName: e2e-owners}
