# docs/helm.md has the procedures. values.schema.json rejects any key that is not here.

# The name of the StatefulSet and the client Service. Empty: the release's name.
fullnameOverride: ""
# 1, 3, 5 or 7 members. 0 stops the cluster, and keeps its members.
replicaCount: 3
clusterDomain: cluster.local

image:
  repository: localhost/kvorum/etcd
  # An image of etcd 3.6 or 3.7. Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

tls:
  # Who issues the certificates: chart, cert-manager or secrets. none: no TLS, no authentication.
  # Choose between none and the others at install: the members' URLs depend on it.
  source: chart
  # More names and addresses at which clients reach the members.
  extraHosts: []
  # With cert-manager: an issuer that sets ca.crt, such as {kind: ClusterIssuer, name: private-ca}.
  issuerRef: {}
  # With secrets: two Secrets with ca.crt, tls.crt and tls.key.
  memberSecret: ""
  clientSecret: ""

# Kubernetes does not let an upgrade change these.
persistence:
  size: 8Gi
  storageClass: ""

# Flags of etcd, without the dashes in front, such as {quota-backend-bytes: 4294967296}.
config: {}
extraEnv: []

autoCompaction:
  mode: periodic
  # The history to keep, such as 1h. "0": all.
  retention: "0"

defrag:
  enabled: false
  schedule: 30 3 * * *
  rule: dbQuotaUsage > 0.7 || dbSizeFree > 500*1024*1024

backup:
  enabled: false
  # A URL such as s3://bucket/path, or /store, or an existing directory under it.
  store: ""
  # A claim to mount at /store.
  existingClaim: ""
  # A Secret whose keys become environment variables, for the store's credentials.
  envSecret: ""
  schedule: 0 */6 * * *
  keep: 28
  # More flags of `kvorum backup`.
  extraArgs: []
  resources: {}

# The data of a new cluster. It has no effect on a cluster that exists.
restore:
  # As under `backup`. Every member mounts the claim.
  store: ""
  existingClaim: ""
  envSecret: ""
  # Instead of a store: the path of a snapshot file in the first Pod, which waits for it.
  snapshot: ""
  # More flags of `kvorum restore`, such as --to-time=2026-12-17T09:30:00Z.
  extraArgs: []

monitoring:
  # These two need the Prometheus Operator.
  podMonitor: false
  alerts: false
  # A ConfigMap for Grafana's sidecar.
  dashboard: false
  # For the selectors of your Prometheus.
  labels: {}

resources:
  requests:
    cpu: 100m
    memory: 256Mi
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# ScheduleAnyway prefers separate nodes and zones. DoNotSchedule insists.
spread:
  nodes: ScheduleAnyway
  zones: ScheduleAnyway
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
