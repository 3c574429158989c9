{{- include "kvorum.internal.checkName" . }}
{{- include "kvorum.internal.checkValues" . }}
{{- $automatic := include "kvorum.internal.isAutomatic" . }}
{{- $compactWhenFull := include "kvorum.internal.compactWhenFull" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvorum.internal.name" . }}
  labels: {{- include "kvorum.internal.labels" . | nindent 4 }}
  annotations:
    kvorum/chart: {{ include "kvorum.internal.chartPath" . | quote }}
    kvorum/restart-key: {{ include "kvorum.internal.restartKey" . | quote }}
    {{- if $automatic }}
    kvorum/bootstrap: {{ include "kvorum.internal.bootstrapState" . }}
    {{- end }}
    {{- with $compactWhenFull }}
    kvorum/compact-when-full: {{ quote . }}
    {{- end }}
spec:
  serviceName: {{ include "kvorum.internal.name" . }}-headless
  replicas: {{ .Values.replicas }}
  # The first pod is not ready until a quorum is running.
  podManagementPolicy: Parallel
  {{- if eq (toString .Values.restarts) "manual" }}
  updateStrategy: { type: OnDelete }
  {{- else }}
  # The default, spelled out: the API server refuses OnDelete with a partition, and Helm removes only what it has set.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  {{- end }}
  selector:
    matchLabels: {{- include "kvorum.internal.labels" . | nindent 6 }}
  template: {{- include "kvorum.internal.memberPod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
