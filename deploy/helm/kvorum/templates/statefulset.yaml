{{- $scheme := include "kvorum.scheme" . }}
{{- $domain := include "kvorum.domain" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "kvorum.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-headless
  replicas: {{ .Values.replicas }}
  # The first pod is not ready until a quorum is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kvorum.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "kvorum.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # A service named "etcd" would otherwise inject ETCD_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "kvorum.labels" . | nindent 18 }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{- include "kvorum.labels" . | nindent 20 }}
      containers:
        - name: etcd
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD_NAME)
            # A subdirectory, because the volume's root may contain lost+found.
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            # Plain HTTP for the probes: the kubelet has no client certificate.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2380
            - --initial-cluster={{ include "kvorum.initialCluster" . }}
            - --initial-cluster-state={{ .Values.initialClusterState }}
            - --initial-cluster-token={{ .Release.Name }}.$(POD_NAMESPACE)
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
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          startupProbe:
            httpGet: { path: /readyz, port: 2381 }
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
      {{- if .Values.tls.enabled }}
            - { name: client-tls, mountPath: /etc/kvorum/client, readOnly: true }
            - { name: peer-tls, mountPath: /etc/kvorum/peer, readOnly: true }
      volumes:
        - name: client-tls
          secret:
            secretName: {{ .Values.tls.clientSecret | default (printf "%s-client-tls" .Release.Name) }}
        - name: peer-tls
          secret:
            secretName: {{ .Values.tls.peerSecret | default (printf "%s-peer-tls" .Release.Name) }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
