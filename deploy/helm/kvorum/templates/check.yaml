{{- /*
Refuses a rolling update that would cost the quorum, or turn TLS on or off. The hook runs before the ConfigMap changes, so
comparing the two keys tells it whether any pod restarts. Unlike `lookup`, that also works in a rollback and with `helm template`.
The ConfigMap can be ahead of the pods, after a failed upgrade or during a rollout. The hook then gets no key.
*/ -}}
{{- $name := include "kvorum.internal.name" . }}
{{- $key := include "kvorum.internal.restartKey" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $isPublished := eq $key (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-check") | dig "data" "restart-key" "") }}
{{- $isApplied := eq $key (dig "metadata" "annotations" "kvorum/restart-key" "" $live) }}
{{- $isRolledOut := eq (dig "status" "updatedReplicas" 0 $live | int) (dig "status" "replicas" 0 $live | int) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-check
  labels: {{- include "kvorum.internal.jobLabels" (list . "check") | nindent 4 }}
data:
  restart-key: {{ quote $key }}
{{- if and .Values.replicas (eq (.Values.restarts | default "safe") "safe") }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  labels: {{- include "kvorum.internal.jobLabels" (list . "check") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    # Before the members are removed, so that a refusal changes nothing.
    helm.sh/hook-weight: "-1"
    {{- include "kvorum.internal.hookPolicies" . | nindent 4 }}
spec:
  {{- include "kvorum.internal.hookLimits" . | nindent 2 }}
  template:
    metadata:
      labels: {{- include "kvorum.internal.jobLabels" (list . "check") | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "kvorum.internal.podSettings" . | nindent 6 }}
      containers:
        - name: check
          {{- include "kvorum.internal.containerSettings" . | nindent 10 }}
          command: [/usr/local/bin/etcdctl, statefulset, check]
          args:
            {{- include "kvorum.internal.statefulSetFlags" . | nindent 12 }}
            - --replicas={{ .Values.replicas }}
            - --endpoints={{ include "kvorum.internal.podUrls" (list . 1 2379) }}
            # Outlasts the DNS cache, which can have the old address of a pod that has just restarted.
            - --timeout=45s
            - --current-key=$(CURRENT_KEY)
            {{- if or (not $isPublished) (and $isApplied $isRolledOut) }}
            - --new-key={{ $key }}
            {{- end }}
          env:
            {{- include "kvorum.internal.podVariables" . | nindent 12 }}
            - name: CURRENT_KEY
              valueFrom:
                configMapKeyRef: { name: {{ $name }}-check, key: restart-key, optional: true }
          resources: {{- include "kvorum.internal.jobResources" . | nindent 12 }}
{{- end }}
