{{- /*
Removes surplus members while their pods still run: afterwards the rest might have no quorum to do so. It is part of
every revision, because a rollback runs the hooks of the revision that it returns to.
*/}}
{{- if and (include "kvorum.internal.isAutomatic" .) .Values.replicas }}
{{- $auth := .Values.auth | default dict }}
{{- /* The ConfigMap with the cluster's last size. Before a cluster has formed, it has no members to leave behind. */}}
{{- $sizeSource := "" }}
{{- if not (include "kvorum.internal.seesKubernetes" .) }}
{{- $sizeSource = include "kvorum.internal.recordName" . }}
{{- else if eq (include "kvorum.internal.bootstrapState" .) "done" }}
{{- $sizeSource = print (include "kvorum.internal.name" .) "-check" }}
{{- end }}
{{- $clientSecret := include "kvorum.internal.tlsSecret" (list . "client") -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvorum.internal.name" . }}-shrink
  {{- include "kvorum.internal.jobMetadata" (list . "shrink" (include "kvorum.internal.hookAnnotations" .)) | nindent 2 }}
spec:
  {{- include "kvorum.internal.hookLimits" . | nindent 2 }}
  template:
    metadata: {{- include "kvorum.internal.jobMetadata" (list . "shrink") | nindent 6 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "kvorum.internal.podSettings" . | nindent 6 }}
      containers:
        - name: shrink
          {{- include "kvorum.internal.containerSettings" . | nindent 10 }}
          command: [/usr/local/bin/etcdctl, statefulset, shrink]
          args:
            {{- include "kvorum.internal.statefulSetFlags" . | nindent 12 }}
            - --replicas={{ .Values.replicas }}
            - --endpoints={{ include "kvorum.internal.podUrls" (list . .Values.replicas 2379) }}
            - --dial-timeout=5s
            {{- if $sizeSource }}
            - --current-size=$(CURRENT_SIZE)
            {{- end }}
            {{- if .Values.tls.enabled }}
            - --cacert=/etc/kvorum/client/ca.crt
            - --cert=/etc/kvorum/root/tls.crt
            - --key=/etc/kvorum/root/tls.key
            {{- end }}
          env:
            {{- include "kvorum.internal.podVariables" . | nindent 12 }}
            {{- with $sizeSource }}
            - name: CURRENT_SIZE
              valueFrom:
                configMapKeyRef: { name: {{ . }}, key: size, optional: true }
            {{- end }}
            {{- with $auth.rootPasswordSecret }}
            - { name: ETCDCTL_USER, value: root }
            - name: ETCDCTL_PASSWORD
              valueFrom:
                # Optional, because a parent chart creates its Secrets after this hook, which Argo CD also runs at the first sync.
                secretKeyRef: { name: {{ quote . }}, key: {{ $auth.rootPasswordKey | default "password" | quote }}, optional: true }
            {{- end }}
          resources: {{- include "kvorum.internal.jobResources" . | nindent 12 }}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - { name: client-tls, mountPath: /etc/kvorum/client, readOnly: true }
            - { name: root-tls, mountPath: /etc/kvorum/root, readOnly: true }
      # Optional, because this upgrade may be the one that creates them.
      volumes:
        - name: client-tls
          secret: { secretName: {{ $clientSecret }}, optional: true }
        - name: root-tls
          secret: { secretName: {{ $auth.rootCertificateSecret | default $clientSecret }}, optional: true }
      {{- end }}
{{- end }}
