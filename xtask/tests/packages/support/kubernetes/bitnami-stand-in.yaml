# The template of a chart that stands in for Bitnami's, which needs the scripts in its image. It has the same names,
# peer URLs, user ID and data directory, and runs etcd's own server.
{{- $name := print .Release.Name "-etcd" }}
{{- $domain := printf "%s-headless.%s.svc.cluster.local" $name .Release.Namespace }}
{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" .Release.Name | toJson }}
apiVersion: v1
kind: Secret
metadata: { name: {{ $name }} }
stringData: { etcd-root-password: secret }
---
apiVersion: v1
kind: Service
metadata: { name: {{ $name }} }
spec: { selector: {{ $labels }}, ports: [{ port: 2379 }] }
---
apiVersion: v1
kind: Service
metadata: { name: {{ $name }}-headless }
spec: { selector: {{ $labels }}, ports: [{ port: 2380 }], clusterIP: None, publishNotReadyAddresses: true }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: {{ $name }}, labels: {{ $labels }} }
spec:
  replicas: 3
  serviceName: {{ $name }}-headless
  podManagementPolicy: Parallel
  selector: { matchLabels: {{ $labels }} }
  template:
    metadata: { labels: {{ $labels }} }
    spec:
      automountServiceAccountToken: false
      securityContext: { runAsNonRoot: true, runAsUser: 1001, fsGroup: 1001, seccompProfile: { type: RuntimeDefault } }
      containers:
        - name: etcd
          image: localhost/official/etcd:3.6.14
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD)
            - --data-dir=/bitnami/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(POD).{{ $domain }}:2379
            - --initial-advertise-peer-urls=http://$(POD).{{ $domain }}:2380
            - --initial-cluster-token=etcd-cluster-k8s
            - --initial-cluster={{ range $n := until 3 }}{{ $name }}-{{ $n }}=http://{{ $name }}-{{ $n }}.{{ $domain }}:2380,{{ end }}
          volumeMounts: [{ name: data, mountPath: /bitnami/etcd }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 8Gi } } }
