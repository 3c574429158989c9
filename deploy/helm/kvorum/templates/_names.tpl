{{- define "kvorum.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvorum.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The kubelet expands $(POD_NAMESPACE), so the rendered manifests work in any namespace. */}}
{{- define "kvorum.domain" -}}
{{ .Release.Name }}-headless.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvorum.initialCluster" -}}
{{- range $index := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $.Release.Name $index }}
{{- if $index }},{{ end }}{{ $pod }}={{ include "kvorum.scheme" $ }}://{{ $pod }}.{{ include "kvorum.domain" $ }}:2380
{{- end }}
{{- end }}
