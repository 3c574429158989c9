{{- define "kvorum.internal.memberVariables" -}}
{{ include "kvorum.internal.podVariables" . }}
- name: POD_UID
  valueFrom:
    fieldRef: { fieldPath: metadata.uid }
{{- if (.Values.backup).caSecret }}
- { name: AWS_CA_BUNDLE, value: /etc/kvorum/backup-ca/ca.crt }
{{- end }}
{{- end }}

{{/* The pod template of the StatefulSet. */}}
{{- define "kvorum.internal.memberPod" -}}
{{- $automatic := include "kvorum.internal.isAutomatic" . }}
{{- /* `helm upgrade --reuse-values` omits the defaults of values that the previous chart did not have. */}}
{{- $backup := .Values.backup | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $compactWhenFull := include "kvorum.internal.compactWhenFull" . }}
{{- $scheme := include "kvorum.internal.scheme" . }}
{{- $domain := include "kvorum.internal.domain" . -}}
metadata:
  labels: {{- include "kvorum.internal.labels" . | nindent 4 }}
  {{- if or .Values.podAnnotations $backup.recipients }}
  annotations:
    {{- with .Values.podAnnotations }}
    {{- include "kvorum.internal.textMap" . | nindent 4 }}
    {{- end }}
    {{- with $backup.recipients }}
    # Mounted as a file. Unlike a ConfigMap, it restarts the members when it changes.
    kvorum/backup-recipients: {{ join "\n" . | quote }}
    {{- end }}
  {{- end }}
spec:
  automountServiceAccountToken: false
  {{- include "kvorum.internal.podSettings" . | nindent 2 }}
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  affinity:
    podAntiAffinity:
      {{- if not .Values.singleNode }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "kvorum.internal.labels" . | nindent 14 }}
      {{- end }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: topology.kubernetes.io/zone
            labelSelector:
              matchLabels: {{- include "kvorum.internal.labels" . | nindent 16 }}
  {{- if $automatic }}
  initContainers:
    - {{ include "kvorum.internal.prepareContainer" . | indent 6 | trim }}
  {{- end }}
  containers:
    - name: etcd
      {{- include "kvorum.internal.containerSettings" . | nindent 6 }}
      command: [/usr/local/bin/etcd]
      args:
        {{- include "kvorum.internal.identityFlags" . | nindent 8 }}
        - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
        - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
        # Plain HTTP for the probes: the kubelet has no client certificate.
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
        {{- if $automatic }}
        # The same at any size, so that resizing restarts no pod. One of them has to answer.
        - --kvorum-join={{ include "kvorum.internal.podUrls" (list . 3 2380) }}
        - --kvorum-replace-lost=true
        # A removed member stays out when its container restarts, and joins again in a new pod.
        - --kvorum-rejoin-key=$(POD_UID)
        {{- else }}
        - --initial-cluster={{ include "kvorum.internal.initialCluster" . }}
        - --initial-cluster-state={{ .Values.initialClusterState }}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - --cert-file=/etc/kvorum/client/tls.crt
        - --key-file=/etc/kvorum/client/tls.key
        - --trusted-ca-file=/etc/kvorum/client/ca.crt
        - --client-cert-auth=true
        - --peer-cert-file=/etc/kvorum/peer/tls.crt
        - --peer-key-file=/etc/kvorum/peer/tls.key
        - --peer-trusted-ca-file=/etc/kvorum/peer/ca.crt
        - --peer-client-cert-auth=true
        {{- end }}
        {{- if $backup.url }}
        {{- range $name := list "url" "interval" "keep" }}
        {{- with get $backup $name | toString | trimSuffix "<nil>" }}
        - {{ printf "--kvorum-backup-%s=%s" $name . | quote }}
        {{- end }}
        {{- end }}
        {{- if $backup.recipients }}
        - --kvorum-backup-recipients=/etc/kvorum/backup/recipients
        {{- end }}
        {{- end }}
        {{- with $compactWhenFull }}
        - --kvorum-compact-when-full={{ . }}
        {{- end }}
        {{- range .Values.extraArgs }}
        - {{ quote . }}
        {{- end }}
      env: {{- include "kvorum.internal.variables" (list (include "kvorum.internal.memberVariables" .) (.Values.extraEnv | default list)) | nindent 8 }}
      {{- with $backup.credentialsSecret }}
      envFrom:
        - secretRef: { name: {{ quote . }} }
      {{- end }}
      ports:
        - { name: client, containerPort: 2379 }
        - { name: peer, containerPort: 2380 }
        - { name: metrics, containerPort: 2381 }
      # Not /readyz: a restart does not help a member that waits for a quorum or is catching up.
      startupProbe:
        httpGet: { path: /livez, port: 2381 }
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 120
      readinessProbe:
        httpGet: { path: /readyz, port: 2381 }
        periodSeconds: 5
        timeoutSeconds: 5
      livenessProbe:
        httpGet: { path: /livez, port: 2381 }
        timeoutSeconds: 10
        failureThreshold: 6
      {{- if semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
      # The Service sends clients to a deleted pod until kube-proxy has caught up. Needs Kubernetes 1.30.
      lifecycle:
        preStop:
          sleep: { seconds: 5 }
      {{- end }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/etcd }
        - { name: tmp, mountPath: /tmp }
        {{- if .Values.tls.enabled }}
        - { name: client-tls, mountPath: /etc/kvorum/client, readOnly: true }
        - { name: peer-tls, mountPath: /etc/kvorum/peer, readOnly: true }
        {{- end }}
        {{- if $backup.volume }}
        - { name: backup, mountPath: /backup }
        {{- end }}
        {{- if $backup.recipients }}
        - { name: backup-recipients, mountPath: /etc/kvorum/backup, readOnly: true }
        {{- end }}
        {{- if $backup.caSecret }}
        - { name: backup-ca, mountPath: /etc/kvorum/backup-ca, readOnly: true }
        {{- end }}
  volumes:
    - { name: tmp, emptyDir: {} }
    {{- if .Values.tls.enabled }}
    {{- range $role := list "client" "peer" }}
    - name: {{ $role }}-tls
      secret:
        secretName: {{ include "kvorum.internal.tlsSecret" (list $ $role) }}
    {{- end }}
    {{- end }}
    {{- with $backup.volume }}
    - name: backup
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- if $backup.recipients }}
    - name: backup-recipients
      downwardAPI:
        items:
          - path: recipients
            fieldRef: { fieldPath: "metadata.annotations['kvorum/backup-recipients']" }
    {{- end }}
    {{- if and $restore.volume (eq (include "kvorum.internal.restoreVolume" .) "restore") }}
    - name: restore
      {{- toYaml $restore.volume | nindent 6 }}
    {{- end }}
    {{- with $backup.caSecret }}
    - name: backup-ca
      secret: { secretName: {{ quote . }} }
    {{- end }}
    {{- with $restore.caSecret }}
    - name: restore-ca
      secret: { secretName: {{ quote . }}, optional: true }
    {{- end }}
    {{- with $restore.identitySecret }}
    # Optional, so that the private key can be deleted after the restore.
    - name: restore-identity
      secret: { secretName: {{ quote . }}, optional: true }
    {{- end }}
{{- end }}

{{/* Changes whenever applying the StatefulSet may restart pods. */}}
{{- define "kvorum.internal.restartKey" -}}
{{ print (include "kvorum.internal.memberPod" .) (eq (toString .Values.restarts) "manual") | sha256sum | trunc 16 }}
{{- end }}
