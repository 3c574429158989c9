{{- /*
Refuses a rolling update that would cost the quorum, or turn TLS on or off. The hook runs before the ConfigMap changes, so
comparing the two keys tells it whether any pod restarts. Unlike `lookup`, that also works in a rollback and with `helm template`.
The ConfigMap can be ahead of the pods, after a failed upgrade or during a rollout. The hook then gets no key.

If the chart cannot see Kubernetes, the hook also refuses another name and other CAs.
*/ -}}
{{- $name := include "kvorum.internal.name" . }}
{{- $isBlind := not (include "kvorum.internal.seesKubernetes" .) }}
{{- $restarts := .Values.restarts | default "safe" }}
{{- $checksRestarts := and .Values.replicas (eq $restarts "safe") }}
{{- $checksCas := and $isBlind .Values.tls.generate }}
{{- $key := include "kvorum.internal.restartKey" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $published := lookup "v1" "ConfigMap" .Release.Namespace (print $name "-check") | dig "data" dict }}
{{- $isPublished := eq $key (get $published "restart-key") }}
{{- $isApplied := eq $key (dig "metadata" "annotations" "kvorum/restart-key" "" $live) }}
{{- $isRolledOut := eq (dig "status" "updatedReplicas" 0 $live | int) (dig "status" "replicas" 0 $live | int) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-check
  labels: {{- include "kvorum.internal.jobLabels" (list . "check") | nindent 4 }}
data:
  restart-key: {{ quote $key }}
  # For the shrink Job. A cluster that is stopped keeps its members.
  size: {{ .Values.replicas | default (get $published "size") | default (dig "spec" "replicas" 0 $live) | quote }}
{{- if or $checksRestarts (and $isBlind (ne $restarts "force")) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  {{- /* It runs before the members are removed, so that a refusal changes nothing. */}}
  {{- include "kvorum.internal.jobMetadata" (list . "check" (include "kvorum.internal.hookAnnotations" .) "helm.sh/hook-weight: '-1'") | nindent 2 }}
spec:
  {{- include "kvorum.internal.hookLimits" . | nindent 2 }}
  template:
    metadata: {{- include "kvorum.internal.jobMetadata" (list . "check") | nindent 6 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "kvorum.internal.podSettings" . | nindent 6 }}
      containers:
        - name: check
          {{- include "kvorum.internal.containerSettings" . | nindent 10 }}
          command: [/usr/local/bin/etcdctl, statefulset, check]
          args:
            {{- include "kvorum.internal.statefulSetFlags" . | nindent 12 }}
            {{- if $checksRestarts }}
            - --replicas={{ .Values.replicas }}
            - --endpoints={{ include "kvorum.internal.podUrls" (list . 1 2379) }}
            # Outlasts the DNS cache, which can have the old address of a pod that has just restarted.
            - --timeout=45s
            - --current-key=$(CURRENT_KEY)
            {{- if or (not $isPublished) (and $isApplied $isRolledOut) }}
            - --new-key={{ $key }}
            {{- end }}
            {{- end }}
            {{- if $isBlind }}
            {{- include "kvorum.internal.recordFlags" . | nindent 12 }}
            {{- end }}
            {{- if $checksCas }}
            - --current-client-ca=$(CLIENT_CA)
            - --current-peer-ca=$(PEER_CA)
            {{- $cas := "" }}
            {{- range $role := list "client" "peer" }}
            {{- $cas = get (include "kvorum.internal.generatedCa" (list $ $role) | fromJson) "tls.crt" | b64dec | print $cas }}
            {{- end }}
            - {{ print "--new-cas=" $cas | quote }}
            {{- end }}
          env:
            {{- include "kvorum.internal.podVariables" . | nindent 12 }}
            - name: CURRENT_KEY
              valueFrom:
                configMapKeyRef: { name: {{ $name }}-check, key: restart-key, optional: true }
            {{- if $isBlind }}
            {{- include "kvorum.internal.recordVariable" . | nindent 12 }}
            {{- end }}
            {{- if $checksCas }}
            {{- range $role := list "client" "peer" }}
            - name: {{ upper $role }}_CA
              valueFrom:
                secretKeyRef: { name: {{ include "kvorum.internal.tlsSecret" (list $ $role) }}, key: ca.crt, optional: true }
            {{- end }}
            {{- end }}
          resources: {{- include "kvorum.internal.jobResources" . | nindent 12 }}
{{- end }}
