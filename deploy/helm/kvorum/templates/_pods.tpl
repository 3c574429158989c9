{{/* Settings that the members and the Jobs share. */}}
{{- define "kvorum.internal.podSettings" -}}
# A service named "etcd" would otherwise inject ETCD_* variables.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if ne (toString .Values.userId) "auto" }}
  {{- $id := .Values.userId | default 65532 | int64 }}
  runAsUser: {{ $id }}
  runAsGroup: {{ $id }}
  fsGroup: {{ $id }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toYaml | indent 4 | trim }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- include "kvorum.internal.textMap" . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "kvorum.internal.containerSettings" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "kvorum.internal.podVariables" -}}
- name: POD_NAME
  valueFrom:
    fieldRef: { fieldPath: metadata.name }
- name: POD_NAMESPACE
  valueFrom:
    fieldRef: { fieldPath: metadata.namespace }
{{- end }}

{{/* Kubernetes wants text where YAML and --set make numbers and booleans. */}}
{{- define "kvorum.internal.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* Kubernetes takes only text in labels and annotations, but people write `true` and `2381` without quotes. */}}
{{- define "kvorum.internal.textMap" -}}
{{- $texts := dict }}
{{- range $key, $value := . }}
{{- $_ := include "kvorum.internal.text" $value | set $texts $key }}
{{- end }}
{{- toYaml $texts }}
{{- end }}

{{/*
Takes a container's own variables as YAML, and the user's as a list. Of two that the user has given one name, the later counts.
Kubernetes refuses a repeated name.
*/}}
{{- define "kvorum.internal.variables" -}}
{{ first . }}
{{- $own := dict }}
{{- range fromYamlArray (first .) }}
{{- $_ := set $own .name true }}
{{- end }}
{{- $last := dict }}
{{- range $index, $variable := last . }}
{{- $_ := set $last .name $index }}
{{- end }}
{{- range $index, $variable := last . }}
{{- if hasKey $own .name }}
{{- fail (printf "extraEnv cannot set %s, because the chart does" .name) }}
{{- else if eq $index (get $last .name) }}
{{- $variable = deepCopy . }}
{{- if hasKey . "value" }}
{{- $_ := include "kvorum.internal.text" .value | set $variable "value" }}
{{- end }}
- {{ toJson $variable }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the context, the Job's role, and its own annotations as YAML, if it has any. For a Job and for its pod. */}}
{{- define "kvorum.internal.jobMetadata" -}}
{{- $values := (first .).Values }}
{{- $annotations := slice . 2 | join "\n" | fromYaml }}
{{- range $key, $value := $values.jobAnnotations }}
{{- $_ := include "kvorum.internal.text" $value | set $annotations $key }}
{{- end -}}
labels: {{- include "kvorum.internal.jobLabels" (slice . 0 2) | nindent 2 }}
  {{- range $key, $value := $values.jobLabels }}
  {{ quote $key }}: {{ include "kvorum.internal.text" $value | quote }}
  {{- end }}
{{- with $annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* With less CPU than the pods, a Job on a busy node answers them too late. Has limits too, because a ResourceQuota may require them. */}}
{{- define "kvorum.internal.jobResources" -}}
requests: { cpu: 100m, memory: 32Mi }
limits: { cpu: 500m, memory: 128Mi }
{{- end }}

{{- define "kvorum.internal.hookAnnotations" -}}
helm.sh/hook: pre-upgrade,pre-rollback
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
helm.sh/hook-output-log-policy: hook-failed
{{- end }}

{{- define "kvorum.internal.hookLimits" -}}
backoffLimit: 0
# Below Helm's default timeout, so that a late pod does not act after Helm gave up.
activeDeadlineSeconds: 280
ttlSecondsAfterFinished: 3600
{{- end }}

{{/* Tells `etcdctl statefulset` how to find the pods. */}}
{{- define "kvorum.internal.statefulSetFlags" -}}
- --release={{ include "kvorum.internal.name" . }}
- --namespace=$(POD_NAMESPACE)
- --cluster-domain={{ .Values.clusterDomain }}
{{- end }}

{{/* Holds an empty pod back until there is a cluster to join. If the bootstrap Job agrees, pod 0 creates one. */}}
{{- define "kvorum.internal.prepareContainer" -}}
{{- $restore := .Values.restore | default dict -}}
{{- /* Before it founds an empty cluster, the container looks for that cluster's data in the backup. */ -}}
{{- $backup := ternary (.Values.backup | default dict) dict (and (empty $restore.url) (not (empty (.Values.backup).url))) -}}
name: prepare
{{ include "kvorum.internal.containerSettings" . }}
command: [/usr/local/bin/etcdctl, statefulset, prepare]
args:
  {{- include "kvorum.internal.statefulSetFlags" . | nindent 2 }}
  {{- include "kvorum.internal.identityFlags" . | nindent 2 }}
  {{- range .Values.extraArgs }}
  {{- if regexMatch "^--(data-dir|wal-dir|initial-cluster-token)=" . }}
  - {{ quote . }}
  {{- end }}
  {{- end }}
  {{- with $backup.url }}
  - {{ print "--backup-url=" . | quote }}
  {{- end }}
  {{- if $restore.url }}
  {{- with $restore.attempt }}
  - {{ print "--attempt=" . | quote }}
  {{- end }}
  {{- if $restore.repeatable }}
  - --repeatable
  {{- end }}
  - --
  - {{ quote $restore.url }}
  {{- with $restore.toTime }}
  - {{ print "--to-time=" . | quote }}
  {{- end }}
  {{- with $restore.toRevision }}
  - --to-revision={{ int64 . }}
  {{- end }}
  {{- with $restore.chain }}
  - {{ print "--chain=" . | quote }}
  {{- end }}
  {{- if $restore.identitySecret }}
  - --identity=/etc/kvorum/restore/identity
  {{- end }}
  {{- end }}
{{- $variables := include "kvorum.internal.podVariables" . }}
{{- if or $backup.caSecret $restore.caSecret }}
{{- $variables = printf "%s\n- { name: AWS_CA_BUNDLE, value: /etc/kvorum/%s-ca/ca.crt }" $variables (empty $backup.caSecret | ternary "restore" "backup") }}
{{- end }}
env: {{- include "kvorum.internal.variables" (list $variables (concat (.Values.extraEnv | default list) ($restore.extraEnv | default list))) | nindent 2 }}
{{- with $backup.credentialsSecret | default $restore.credentialsSecret }}
envFrom:
  - secretRef: { name: {{ quote . }}, optional: true }
{{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - { name: data, mountPath: /var/lib/etcd }
  - { name: tmp, mountPath: /tmp }
  {{- if $backup.caSecret }}
  - { name: backup-ca, mountPath: /etc/kvorum/backup-ca, readOnly: true }
  {{- end }}
  {{- if $backup.volume }}
  - { name: backup, mountPath: /backup }
  {{- else if $restore.volume }}
  - { name: {{ include "kvorum.internal.restoreVolume" . }}, mountPath: /backup }
  {{- end }}
  {{- if $restore.identitySecret }}
  - { name: restore-identity, mountPath: /etc/kvorum/restore, readOnly: true }
  {{- end }}
  {{- if $restore.caSecret }}
  - { name: restore-ca, mountPath: /etc/kvorum/restore-ca, readOnly: true }
  {{- end }}
{{- end }}

{{- define "kvorum.internal.identityFlags" -}}
- --name=$(POD_NAME)
# A subdirectory, because the volume's root may contain lost+found.
- --data-dir=/var/lib/etcd/data
- --initial-advertise-peer-urls={{ include "kvorum.internal.scheme" . }}://$(POD_NAME).{{ include "kvorum.internal.domain" . }}:2380
- --initial-cluster-token={{ include "kvorum.internal.name" . }}.$(POD_NAMESPACE)
{{- end }}

{{/* A pod that lists one claim twice does not start. */}}
{{- define "kvorum.internal.restoreVolume" -}}
{{ deepEqual .Values.restore.volume (.Values.backup).volume | ternary "backup" "restore" }}
{{- end }}
