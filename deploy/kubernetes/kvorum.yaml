---
# Source: kvorum/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
  labels:
    app.kubernetes.io/name: kvorum
    app.kubernetes.io/instance: "kvorum"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kvorum
      app.kubernetes.io/instance: "kvorum"

---
# Source: kvorum/templates/record.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvorum-record
  labels:
    app.kubernetes.io/name: kvorum-record
    app.kubernetes.io/instance: "kvorum"
---
# Source: kvorum/templates/check.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvorum-check
  labels:
    app.kubernetes.io/name: kvorum-check
    app.kubernetes.io/instance: "kvorum"
data:
  restart-key: "9dd9aba11e3bb368"
  # For the shrink Job. A cluster that is stopped keeps its members.
  size: "3"
---
# Source: kvorum/templates/record.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kvorum-record
  labels:
    app.kubernetes.io/name: kvorum-record
    app.kubernetes.io/instance: "kvorum"
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kvorum-record-144df12c8f64]
    verbs: [create, patch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      - data-kvorum-0
      - data-kvorum-1
      - data-kvorum-2
    verbs: [patch]
---
# Source: kvorum/templates/record.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kvorum-record
  labels:
    app.kubernetes.io/name: kvorum-record
    app.kubernetes.io/instance: "kvorum"
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: kvorum-record }
subjects:
  # The namespace defaults to that of the binding.
  - { kind: ServiceAccount, name: kvorum-record }
---
# Source: kvorum/templates/bootstrap.yaml
apiVersion: v1
kind: Service
metadata:
  name: kvorum-bootstrap
  labels:
    app.kubernetes.io/name: kvorum-bootstrap
    app.kubernetes.io/instance: "kvorum"
spec:
  selector:
    app.kubernetes.io/name: kvorum-bootstrap
    app.kubernetes.io/instance: "kvorum"
  ports:
    - { name: bootstrap, port: 2382 }

---
# Source: kvorum/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: kvorum-headless
  labels:
    app.kubernetes.io/name: kvorum
    app.kubernetes.io/instance: "kvorum"
spec:
  clusterIP: None
  # Members must find each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvorum
    app.kubernetes.io/instance: "kvorum"
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
    - { name: metrics, port: 2381 }
---
# Source: kvorum/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: kvorum
  labels:
    app.kubernetes.io/name: kvorum
    app.kubernetes.io/instance: "kvorum"
spec:
  selector:
    app.kubernetes.io/name: kvorum
    app.kubernetes.io/instance: "kvorum"
  ports:
    - { name: client, port: 2379 }

---
# Source: kvorum/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  labels:
    app.kubernetes.io/name: kvorum
    app.kubernetes.io/instance: "kvorum"
  annotations:
    kvorum/chart: "kvorum"
    kvorum/restart-key: "9dd9aba11e3bb368"
    kvorum/bootstrap: kvorum-bootstrap-e5c60837
spec:
  serviceName: kvorum-headless
  replicas: 3
  # The first pod is not ready until a quorum is running.
  podManagementPolicy: Parallel
  # The default, spelled out: the API server refuses OnDelete with a partition, and Helm removes only what it has set.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  selector:
    matchLabels:
      app.kubernetes.io/name: kvorum
      app.kubernetes.io/instance: "kvorum"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvorum
        app.kubernetes.io/instance: "kvorum"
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
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvorum
                  app.kubernetes.io/instance: "kvorum"
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: kvorum
                    app.kubernetes.io/instance: "kvorum"
      initContainers:
        - name: prepare
          image: localhost/kvorum/etcd:v3.7.1-kvorum0.5.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command: [/usr/local/bin/etcdctl, statefulset, prepare]
          args:
            - --release=kvorum
            - --namespace=$(POD_NAMESPACE)
            - --cluster-domain=cluster.local
            - --name=$(POD_NAME)
            # A subdirectory, because the volume's root may contain lost+found.
            - --data-dir=/var/lib/etcd/data
            - --initial-advertise-peer-urls=https://$(POD_NAME).kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380
            - --initial-cluster-token=kvorum.$(POD_NAMESPACE)
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            - { name: tmp, mountPath: /tmp }
      containers:
        - name: etcd
          image: localhost/kvorum/etcd:v3.7.1-kvorum0.5.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD_NAME)
            # A subdirectory, because the volume's root may contain lost+found.
            - --data-dir=/var/lib/etcd/data
            - --initial-advertise-peer-urls=https://$(POD_NAME).kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380
            - --initial-cluster-token=kvorum.$(POD_NAMESPACE)
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            # Plain HTTP for the probes: the kubelet has no client certificate.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=https://$(POD_NAME).kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2379
            # The same at any size, so that resizing restarts no pod. One of them has to answer.
            - --kvorum-join=https://kvorum-0.kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380,https://kvorum-1.kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380,https://kvorum-2.kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380
            - --kvorum-replace-lost=true
            # A removed member stays out when its container restarts, and joins again in a new pod.
            - --kvorum-rejoin-key=$(POD_UID)
            - --cert-file=/etc/kvorum/client/tls.crt
            - --key-file=/etc/kvorum/client/tls.key
            - --trusted-ca-file=/etc/kvorum/client/ca.crt
            - --client-cert-auth=true
            - --peer-cert-file=/etc/kvorum/peer/tls.crt
            - --peer-key-file=/etc/kvorum/peer/tls.key
            - --peer-trusted-ca-file=/etc/kvorum/peer/ca.crt
            - --peer-client-cert-auth=true
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: POD_UID
              valueFrom:
                fieldRef: { fieldPath: metadata.uid }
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
          # The Service sends clients to a deleted pod until kube-proxy has caught up. Needs Kubernetes 1.30.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            - { name: tmp, mountPath: /tmp }
            - { name: client-tls, mountPath: /etc/kvorum/client, readOnly: true }
            - { name: peer-tls, mountPath: /etc/kvorum/peer, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: client-tls
          secret:
            secretName: kvorum-client-tls
        - name: peer-tls
          secret:
            secretName: kvorum-peer-tls
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi

---
# Source: kvorum/templates/bootstrap.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: kvorum-bootstrap-e5c60837
  labels:
    app.kubernetes.io/name: kvorum-bootstrap
    app.kubernetes.io/instance: "kvorum"
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvorum-bootstrap
        app.kubernetes.io/instance: "kvorum"
    spec:
      restartPolicy: OnFailure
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
      containers:
        - name: bootstrap
          image: localhost/kvorum/etcd:v3.7.1-kvorum0.5.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command: [/usr/local/bin/etcdctl, statefulset, bootstrap]
          args:
            - --release=kvorum
            - --namespace=$(POD_NAMESPACE)
            - --cluster-domain=cluster.local
            - --replicas=3
            - --record=kvorum-record-144df12c8f64
            - --recorded-name=$(RECORDED_NAME)
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            - name: RECORDED_NAME
              valueFrom:
                configMapKeyRef: { name: kvorum-record-144df12c8f64, key: name, optional: true }
          resources:
            requests: { cpu: 100m, memory: 32Mi }
            limits: { cpu: 500m, memory: 128Mi }
---
# Source: kvorum/templates/record.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: kvorum-record-0bebbbd2
  labels:
    app.kubernetes.io/name: kvorum-record
    app.kubernetes.io/instance: "kvorum"
  annotations:
    argocd.argoproj.io/sync-options: Force=true,Replace=true
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvorum-record
        app.kubernetes.io/instance: "kvorum"
    spec:
      restartPolicy: OnFailure
      serviceAccountName: kvorum-record
      # A service named "etcd" would otherwise inject ETCD_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: record
          image: localhost/kvorum/etcd:v3.7.1-kvorum0.5.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command: [/usr/local/bin/etcdctl, statefulset, record]
          args:
            - --release=kvorum
            - --namespace=$(POD_NAMESPACE)
            - --cluster-domain=cluster.local
            - --replicas=3
            - --record=kvorum-record-144df12c8f64
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
          resources:
            requests: { cpu: 100m, memory: 32Mi }
            limits: { cpu: 500m, memory: 128Mi }
