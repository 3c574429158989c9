{{- /*
A cluster can be created only while this Job runs, and the Job ends as soon as a member answers. So Kubernetes itself
remembers that the cluster has formed, whatever happens to the volumes. A render that cannot see Kubernetes has the Job
each time, and then relies on record.yaml.
*/}}

{{- /* One more than the highest ordinal of a claim that may have data. */}}
{{- define "kvorum.internal.usedClaimCount" -}}
{{- $count := 0 }}
{{- $prefix := printf "data-%s-" (include "kvorum.internal.name" .) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if and (regexMatch (printf "^%s[0-9]+$" $prefix) .metadata.name) (ne .status.phase "Pending") }}
{{- $count = trimPrefix $prefix .metadata.name | atoi | add1 | max $count }}
{{- end }}
{{- end }}
{{- $count }}
{{- end }}

{{- /* How many pods have to report an empty volume. A larger release may have left claims with data. */}}
{{- define "kvorum.internal.volumeCount" -}}
{{ include "kvorum.internal.usedClaimCount" . | max .Values.replicas }}
{{- end }}

{{- define "kvorum.internal.bootstrapPod" -}}
{{- $hasRecord := not (include "kvorum.internal.seesKubernetes" .) -}}
metadata: {{- include "kvorum.internal.jobMetadata" (list . "bootstrap") | nindent 2 }}
spec:
  restartPolicy: OnFailure
  automountServiceAccountToken: false
  {{- include "kvorum.internal.podSettings" . | nindent 2 }}
  containers:
    - name: bootstrap
      {{- include "kvorum.internal.containerSettings" . | nindent 6 }}
      command: [/usr/local/bin/etcdctl, statefulset, bootstrap]
      args:
        {{- include "kvorum.internal.statefulSetFlags" . | nindent 8 }}
        - --replicas={{ include "kvorum.internal.volumeCount" . }}
        {{- if $hasRecord }}
        {{- include "kvorum.internal.recordFlags" . | nindent 8 }}
        {{- end }}
      env:
        {{- include "kvorum.internal.podVariables" . | nindent 8 }}
        {{- if $hasRecord }}
        {{- include "kvorum.internal.recordVariable" . | nindent 8 }}
        {{- end }}
      resources: {{- include "kvorum.internal.jobResources" . | nindent 8 }}
{{- end }}

{{- /*
"done", or the name of the Job. A Job's pod cannot be changed, so the name has its hash. New restore values get a new Job too,
because the old one may have ended before the volumes were lost.
*/}}
{{- define "kvorum.internal.bootstrapState" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvorum.internal.name" .) }}
{{- $state := dig "metadata" "annotations" "kvorum/bootstrap" "" $live }}
{{- $formed := or (eq $state "done") (dig "status" "readyReplicas" 0 $live) }}
{{- if and $state (not $formed) }}
{{- $formed = lookup "batch/v1" "Job" .Release.Namespace $state | dig "status" "succeeded" 0 }}
{{- end }}
{{- if $formed -}}
done
{{- else -}}
{{ trunc 44 (include "kvorum.internal.name" .) }}-bootstrap-{{ print (include "kvorum.internal.bootstrapPod" .) (.Values.restore).url (.Values.restore).attempt | sha256sum | trunc 8 }}
{{- end }}
{{- end }}

{{- $state := include "kvorum.internal.bootstrapState" . }}
{{- if and (include "kvorum.internal.isAutomatic" .) .Values.replicas (eq .Values.initialClusterState "new") (ne $state "done") -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $state }}
  {{- include "kvorum.internal.jobMetadata" (list . "bootstrap") | nindent 2 }}
spec:
  template: {{- include "kvorum.internal.bootstrapPod" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvorum.internal.name" . }}-bootstrap
  labels: {{- include "kvorum.internal.jobLabels" (list . "bootstrap") | nindent 4 }}
spec:
  selector: {{- include "kvorum.internal.jobLabels" (list . "bootstrap") | nindent 4 }}
  ports:
    - { name: bootstrap, port: 2382 }
{{- end }}
