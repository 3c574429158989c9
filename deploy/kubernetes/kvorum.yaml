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
spec:
  serviceName: kvorum-headless
  replicas: 3
  # The first pod is not ready until a quorum is running.
  podManagementPolicy: Parallel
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
      containers:
        - name: etcd
          image: localhost/kvorum/etcd:v3.7.1-kvorum0.2.0
          imagePullPolicy: IfNotPresent
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD_NAME)
            # A subdirectory, because the volume's root may contain lost+found.
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            # Plain HTTP for the probes: the kubelet has no client certificate.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=https://$(POD_NAME).kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2379
            - --initial-advertise-peer-urls=https://$(POD_NAME).kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380
            - --initial-cluster=kvorum-0=https://kvorum-0.kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380,kvorum-1=https://kvorum-1.kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380,kvorum-2=https://kvorum-2.kvorum-headless.$(POD_NAMESPACE).svc.cluster.local:2380
            - --initial-cluster-state=new
            - --initial-cluster-token=kvorum.$(POD_NAMESPACE)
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
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            - { name: client-tls, mountPath: /etc/kvorum/client, readOnly: true }
            - { name: peer-tls, mountPath: /etc/kvorum/peer, readOnly: true }
      volumes:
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
