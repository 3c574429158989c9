# Like OpenShift, gives a user and a group to the pods that name none.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: { name: assign-user }
spec:
  matchConstraints:
    namespaceSelector: { matchLabels: { assign-user: "true" } }
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods] }]
  matchConditions: [{ name: has-no-user, expression: "!has(object.spec.securityContext.runAsUser)" }]
  reinvocationPolicy: Never
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >
          [JSONPatch{op: "add", path: "/spec/securityContext/runAsUser", value: 1000680000},
           JSONPatch{op: "add", path: "/spec/securityContext/fsGroup", value: 1000680000}]
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: { name: assign-user }
spec: { policyName: assign-user }
