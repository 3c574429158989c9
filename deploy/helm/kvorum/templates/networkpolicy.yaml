{{- if (.Values.networkPolicy).enabled }}
{{- $ownNamespace := list (dict "podSelector" dict) -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvorum.internal.name" . }}
  labels: {{- include "kvorum.internal.labels" . | nindent 4 }}
spec:
  # The members and the chart's Jobs.
  podSelector: &own
    matchLabels:
      app.kubernetes.io/instance: {{ include "kvorum.internal.name" . | quote }}
    matchExpressions:
      - { key: app.kubernetes.io/name, operator: In, values: [kvorum, kvorum-bootstrap, kvorum-check, kvorum-record, kvorum-shrink] }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 2380 }, { port: 2382 }]
      from:
        - podSelector:
            matchLabels: {{- include "kvorum.internal.labels" . | nindent 14 }}
    - ports: [{ port: 2379 }, { port: 2381 }]
      from:
        - podSelector: *own
    - ports: [{ port: 2379 }]
      from: {{- .Values.networkPolicy.clientsFrom | default $ownNamespace | toYaml | nindent 8 }}
    - ports: [{ port: 2381 }]
      from: {{- .Values.networkPolicy.metricsFrom | default $ownNamespace | toYaml | nindent 8 }}
{{- end }}
