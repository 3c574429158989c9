{{- /*
Without access to Kubernetes, the chart cannot know that its cluster has formed. This Job then notes that in a ConfigMap, which the
other Jobs read, and keeps Argo CD from pruning the claims. It is the only pod with access to the API.
*/}}

{{- define "kvorum.internal.recordFlags" -}}
- --record={{ include "kvorum.internal.recordName" . }}
- --recorded-name=$(RECORDED_NAME)
{{- end }}

{{- define "kvorum.internal.recordVariable" -}}
- name: RECORDED_NAME
  valueFrom:
    configMapKeyRef: { name: {{ include "kvorum.internal.recordName" . }}, key: name, optional: true }
{{- end }}

{{- define "kvorum.internal.recordPod" -}}
metadata: {{- include "kvorum.internal.jobMetadata" (list . "record") | nindent 2 }}
spec:
  restartPolicy: OnFailure
  serviceAccountName: {{ include "kvorum.internal.name" . }}-record
  {{- include "kvorum.internal.podSettings" . | nindent 2 }}
  containers:
    - name: record
      {{- include "kvorum.internal.containerSettings" . | nindent 6 }}
      command: [/usr/local/bin/etcdctl, statefulset, record]
      args:
        {{- include "kvorum.internal.statefulSetFlags" . | nindent 8 }}
        - --replicas={{ .Values.replicas }}
        - --record={{ include "kvorum.internal.recordName" . }}
      env: {{- include "kvorum.internal.podVariables" . | nindent 8 }}
      resources: {{- include "kvorum.internal.jobResources" . | nindent 8 }}
{{- end }}

{{- if and .Values.replicas (not (include "kvorum.internal.seesKubernetes" .)) }}
{{- $name := include "kvorum.internal.name" . }}
{{- $labels := include "kvorum.internal.jobLabels" (list . "record") | nindent 4 -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-record
  labels: {{- $labels }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-record
  labels: {{- $labels }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ include "kvorum.internal.recordName" . }}]
    verbs: [create, patch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - data-{{ $name }}-{{ . }}
      {{- end }}
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-record
  labels: {{- $labels }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-record }
subjects:
  # The namespace defaults to that of the binding.
  - { kind: ServiceAccount, name: {{ $name }}-record }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 47 $name }}-record-{{ include "kvorum.internal.recordPod" . | sha256sum | trunc 8 }}
  {{- /* These options make Argo CD run the Job at each sync, which finds the claims that have been replaced. */}}
  {{- include "kvorum.internal.jobMetadata" (list . "record" "argocd.argoproj.io/sync-options: Force=true,Replace=true") | nindent 2 }}
spec:
  template: {{- include "kvorum.internal.recordPod" . | nindent 4 }}
{{- end }}
