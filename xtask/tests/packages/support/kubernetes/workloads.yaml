# One application, an etcd, in three kinds of workload. Only the StatefulSet keeps its data.
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: Pod
    metadata: { name: bare, labels: { app: bare } }
    spec: &pod
      containers:
        - name: app
          image: localhost/app:1
          command: &command
            [etcd, --data-dir=/data/app, "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://app:2379"]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: { name: web }
    spec:
      selector: { matchLabels: { app: web } }
      template: { metadata: { labels: { app: web } }, spec: *pod }
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: { name: db }
    spec:
      selector: { matchLabels: { app: db } }
      template:
        metadata: { labels: { app: db } }
        spec:
          containers:
            - { name: app, image: "localhost/app:1", command: *command, volumeMounts: [{ name: data, mountPath: /data }] }
      volumeClaimTemplates:
        - metadata: { name: data }
          spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
