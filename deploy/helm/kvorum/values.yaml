image:
  # The name inside the image archive. Change it if you push the image to a registry.
  repository: localhost/kvorum/etcd
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The chart does not change membership. Run `etcdctl member add` or `member remove` before changing this.
replicas: 3
# Set to "existing" before a pod with an empty volume joins a running cluster.
initialClusterState: new
clusterDomain: cluster.local

tls:
  enabled: true
  # Secrets with ca.crt, tls.crt and tls.key. They default to RELEASE-client-tls and RELEASE-peer-tls.
  # Both certificates must cover *.RELEASE-headless.NAMESPACE.svc.cluster.local.
  clientSecret: ""
  peerSecret: ""

storage:
  size: 8Gi
  # Defaults to the cluster's default storage class.
  className: ""

# Additional server flags, such as --auto-compaction-retention=1h.
extraArgs: []

resources:
  requests:
    cpu: 100m
    memory: 256Mi
podAnnotations: {}
nodeSelector: {}
tolerations: []
