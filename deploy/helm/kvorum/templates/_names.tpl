{{- /* Template names are shared with all other charts of a release. A parent named kvorum has a "kvorum.labels" too. */}}

{{/*
The name of the StatefulSet, and the start of all other names. The default is the same in a subchart, even under an alias:
without `lookup`, nothing tells a new release from one whose claims have that name.
*/}}
{{- define "kvorum.internal.name" -}}
{{ .Values.fullnameOverride | default (list .Release.Name .Values.nameOverride | compact | join "-") }}
{{- end }}

{{/* Tells the copies of this chart in a release apart, such as "shop/charts/etcd". */}}
{{- define "kvorum.internal.chartPath" -}}
{{ dir .Template.BasePath }}
{{- end }}

{{/* The instance is not the release, which may have several clusters, and pods of its own. */}}
{{- define "kvorum.internal.labels" -}}
app.kubernetes.io/name: kvorum
app.kubernetes.io/instance: {{ include "kvorum.internal.name" . | quote }}
{{- end }}

{{- define "kvorum.internal.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The kubelet expands $(POD_NAMESPACE), so the rendered manifests work in any namespace. */}}
{{- define "kvorum.internal.domain" -}}
{{ include "kvorum.internal.name" . }}-headless.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvorum.internal.initialCluster" -}}
{{- range $index := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "kvorum.internal.name" $) $index }}
{{- if $index }},{{ end }}{{ $pod }}={{ include "kvorum.internal.scheme" $ }}://{{ $pod }}.{{ include "kvorum.internal.domain" $ }}:2380
{{- end }}
{{- end }}

{{/* Takes the context and the Job's role. The name differs, so that the members' selectors do not match. */}}
{{- define "kvorum.internal.jobLabels" -}}
app.kubernetes.io/name: kvorum-{{ last . }}
app.kubernetes.io/instance: {{ include "kvorum.internal.name" (first .) | quote }}
{{- end }}

{{/*
The ConfigMap in which the Job of record.yaml notes the cluster. It depends on the release and on the chart's place in it, but
not on the cluster's name, so that a new name finds the old one.
*/}}
{{- define "kvorum.internal.recordName" -}}
kvorum-record-{{ print .Release.Name "/" (include "kvorum.internal.chartPath" .) | sha256sum | trunc 12 }}
{{- end }}

{{/* Takes the context, a number of pods and a port. */}}
{{- define "kvorum.internal.podUrls" -}}
{{- $root := first . }}
{{- range $index := until (int (index . 1)) }}
{{- if $index }},{{ end }}{{ include "kvorum.internal.scheme" $root }}://{{ include "kvorum.internal.name" $root }}-{{ $index }}.{{ include "kvorum.internal.domain" $root }}:{{ last $ }}
{{- end }}
{{- end }}

{{/* Takes the context and a role: "client" or "peer" for a port of the members, or "app" for their clients. */}}
{{- define "kvorum.internal.tlsSecret" -}}
{{ get (first .).Values.tls (print (last .) "Secret") | default (printf "%s-%s-tls" (include "kvorum.internal.name" (first .)) (last .)) }}
{{- end }}

{{/* Takes the context and a role. Returns a JSON list. */}}
{{- define "kvorum.internal.dnsNames" -}}
{{- $name := include "kvorum.internal.name" (first .) }}
{{- $namespace := (first .).Release.Namespace }}
{{- $values := (first .).Values }}
{{- $names := list (printf "*.%s-headless.%s.svc.%s" $name $namespace $values.clusterDomain) }}
{{- if eq (last .) "client" }}
{{- $service := print $name "." $namespace }}
{{- $serviceNames := list $name $service (print $service ".svc") (print $service ".svc." $values.clusterDomain) }}
{{- $names = concat $names $serviceNames (list "localhost") ($values.tls.extraDnsNames | default list) }}
{{- else if eq (last .) "app" }}
{{- /* A certificate without a subject needs a name. No host has this one, so its holder cannot pose as a server. */}}
{{- $names = list (printf "app.%s.%s.svc.%s" $name $namespace $values.clusterDomain) }}
{{- end }}
{{- toJson $names }}
{{- end }}
