# NAME is the name of the StatefulSet and the clients' Service, and starts all other names. It cannot change later.
# It is the release's name, which a parent chart may use too. This makes it RELEASE-nameOverride:
nameOverride: ""
# This is the whole NAME. It starts with a letter, and has at most 52 characters.
fullnameOverride: ""

image:
  # The name inside the image archive. Change it if you push the image to a registry.
  repository: localhost/kvorum/etcd
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of members. 0 stops the cluster and keeps its members.
replicas: 3
# "automatic": the members follow the pods. "manual": you run `etcdctl member add` and `member remove`.
# Defaults to automatic.
membership: ""
# "existing" never creates a cluster. With manual membership, set it before an empty pod joins.
initialClusterState: new
# How an upgrade restarts the pods. "safe": one at a time, but the upgrade fails if that would cost the quorum.
# "force": one at a time, unchecked. "manual": each pod changes when you delete it.
restarts: safe
clusterDomain: cluster.local

tls:
  enabled: true
  # The members' Secrets for the client port and the peer port, with ca.crt, tls.crt and tls.key. Give them to no client.
  # They default to NAME-client-tls and NAME-peer-tls.
  # Both certificates must cover *.NAME-headless.NAMESPACE.svc.cluster.local.
  clientSecret: ""
  peerSecret: ""
  # Let Helm create both Secrets, each with a CA of its own. They last ten years, and upgrades keep them.
  # It also creates NAME-app-tls, which is for clients.
  # With Argo CD or `helm template`, turn it off once the Secrets exist.
  generate: false
  certManager:
    # Let cert-manager create and renew both Secrets, and NAME-app-tls.
    enabled: false
    # Such as { kind: ClusterIssuer, name: internal }. Each defaults to a new CA.
    clientIssuerRef: {}
    # Anyone with a certificate of this issuer can read and change all data.
    peerIssuerRef: {}
  # Additional names for the client port's certificate, if Helm or cert-manager creates it.
  extraDnsNames: []

# Once you have enabled users, shrinking needs one of these Secrets.
auth:
  rootPasswordSecret: ""
  rootPasswordKey: password
  # Has tls.crt and tls.key, for a user with the role root.
  rootCertificateSecret: ""

storage:
  size: 8Gi
  # Defaults to the cluster's default storage class.
  className: ""

# Continuous backup. Each member ships its own copy.
backup:
  # s3://BUCKET/PREFIX, or file:///backup with a volume. Empty disables backups.
  url: ""
  # A Secret with variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL.
  credentialsSecret: ""
  # A Secret with the CA of the S3 server as "ca.crt", if the image does not trust it.
  caSecret: ""
  # Mounted at /backup, such as { persistentVolumeClaim: { claimName: backups } }.
  volume: {}
  # Public age keys. Without any, backups are not encrypted.
  recipients: []
  # Durations, such as 5s and 720h. Empty leaves the server's defaults.
  interval: ""
  keep: ""

# Create the cluster from a continuous backup. Has no effect once the cluster has formed.
restore:
  # These four are as under "backup".
  url: ""
  credentialsSecret: ""
  caSecret: ""
  volume: {}
  # A Secret with the private age key as "identity".
  identitySecret: ""
  # Set at most one of these two. The default is the newest state.
  toTime: ""
  toRevision: ""
  # Needed if the backup holds several histories; see `etcdutl backup list`.
  chain: ""
  # A restore leaves a receipt in the backup, so that these values work only once. Any new text allows them again.
  attempt: ""
  # Neither leave nor heed a receipt, as for a test copy of a backup that is read-only.
  # These values then bring the old state back whenever the release is installed without volumes.
  repeatable: false
  # Variables for the restore, such as AWS_REGION. They take precedence over extraEnv.
  extraEnv: []

# For the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  interval: ""

# Closes the peer port to all but the members.
networkPolicy:
  enabled: false
  # Who may reach the client port and the metrics port, as "from" lists. Both default to the release's namespace.
  clientsFrom: []
  metricsFrom: []

# When a member is nearly full, it discards past revisions older than this, such as 1h; 0 for never.
# Unset, it is 5m if `helm install` creates a cluster, and `helm upgrade` keeps what the members have.
# `helm template`, which Argo CD uses, cannot tell the two apart, and so never turns it on.
compactWhenFull: ""

# Additional server flags, such as --auto-compaction-retention=1h.
extraArgs: []
# Additional variables for the members and their init containers, such as { name: AWS_REGION, value: eu-west-1 }.
extraEnv: []

resources:
  requests:
    cpu: 100m
    memory: 256Mi
# The user and group of all pods. "auto" leaves them to the platform, as OpenShift's restricted profile requires.
userId: 65532
# For the members' pods.
podAnnotations: {}
# For all Jobs and their pods. A Job never ends while a sidecar runs, so a service mesh may need,
# for example, the label sidecar.istio.io/inject: "false".
jobAnnotations: {}
jobLabels: {}
# An existing service account, for example one whose web identity may write to the bucket.
serviceAccountName: ""
# Let members share a node, as on kind or minikube. Losing that node can then cost the quorum.
singleNode: false
nodeSelector: {}
tolerations: []
