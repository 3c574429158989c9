{{- /*
A cluster can be created only while this Job runs, and the Job ends as soon as a member answers. So Kubernetes itself
remembers that the cluster has formed, whatever happens to the volumes.
*/}}

{{- /* How many pods have to report an empty volume. A larger release may have left claims with data. */}}
{{- define "kvorum.volumeCount" -}}
{{- $count := int .Values.replicas }}
{{- $prefix := printf "data-%s-" .Release.Name }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if and (regexMatch (printf "^%s[0-9]+$" $prefix) .metadata.name) (ne .status.phase "Pending") }}
{{- $count = trimPrefix $prefix .metadata.name | atoi | add1 | max $count }}
{{- end }}
{{- end }}
{{- $count }}
{{- end }}

{{- define "kvorum.bootstrapPod" -}}
metadata:
  labels: {{- include "kvorum.jobLabels" (list . "bootstrap") | nindent 4 }}
spec:
  restartPolicy: OnFailure
  {{- include "kvorum.podSettings" . | nindent 2 }}
  containers:
    - name: bootstrap
      {{- include "kvorum.containerSettings" . | nindent 6 }}
      command: [/usr/local/bin/etcdctl, statefulset, bootstrap]
      args:
        {{- include "kvorum.statefulSetFlags" . | nindent 8 }}
        - --replicas={{ include "kvorum.volumeCount" . }}
      env: {{- include "kvorum.podVariables" . | nindent 8 }}
      resources: {{- include "kvorum.jobResources" . | nindent 8 }}
{{- end }}

{{- /* "done", or the name of the Job. A Job's pod cannot be changed, so the name has its hash. */}}
{{- define "kvorum.bootstrapState" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $state := dig "metadata" "annotations" "kvorum/bootstrap" "" $live }}
{{- $formed := or (eq $state "done") (dig "status" "readyReplicas" 0 $live) }}
{{- if and $state (not $formed) }}
{{- $formed = lookup "batch/v1" "Job" .Release.Namespace $state | dig "status" "succeeded" 0 }}
{{- end }}
{{- if $formed -}}
done
{{- else -}}
{{ trunc 44 .Release.Name }}-bootstrap-{{ include "kvorum.bootstrapPod" . | sha256sum | trunc 8 }}
{{- end }}
{{- end }}

{{- $state := include "kvorum.bootstrapState" . }}
{{- if and (include "kvorum.isAutomatic" .) .Values.replicas (eq .Values.initialClusterState "new") (ne $state "done") -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $state }}
  labels: {{- include "kvorum.jobLabels" (list . "bootstrap") | nindent 4 }}
spec:
  template: {{- include "kvorum.bootstrapPod" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-bootstrap
  labels: {{- include "kvorum.jobLabels" (list . "bootstrap") | nindent 4 }}
spec:
  selector: {{- include "kvorum.jobLabels" (list . "bootstrap") | nindent 4 }}
  ports:
    - { name: bootstrap, port: 2382 }
{{- end }}
