# docs/operate/helm/ has the procedures, and docs/reference/helm-chart.md the rules.
# values.schema.json rejects any key that is not here.

# Choose these two at install: other names mean other claims, and so another cluster.
# Gives a subchart its own selector, and the name RELEASE-NAMEOVERRIDE.
nameOverride: ""
# The name of the StatefulSet and the client Service. Empty: that name, or else the release's.
fullnameOverride: ""
# 1, 3, 5 or 7 members. 0 stops the cluster, and keeps its members.
replicaCount: 3
clusterDomain: cluster.local

image:
  repository: localhost/kvorum/etcd
  # An image of etcd 3.6 or 3.7. Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # global.imagePullSecrets are added to these. No other key of `global` has an effect.
  pullSecrets: []

auth:
  # A Secret with the password of the user root. A new cluster starts with authentication enabled.
  rootPasswordSecret: ""
  rootPasswordKey: password

tls:
  # Who issues the certificates: chart, cert-manager or secrets. none: no TLS.
  # A cluster of several members cannot go back to none.
  source: chart
  # false: clients need no certificate. Only with auth.rootPasswordSecret. Peers always need theirs.
  clientCertAuth: true
  # More names and addresses at which clients reach the members.
  extraHosts: []
  # With cert-manager: an issuer that sets ca.crt, such as {kind: Issuer, name: etcd-ca}.
  # Its CA must serve this release alone: whoever gets a certificate from it can be root or a peer.
  issuerRef: {}
  # With secrets: two Secrets with ca.crt, tls.crt and tls.key.
  memberSecret: ""
  clientSecret: ""
  # With cert-manager or secrets: a Secret whose ca.crl lists the revoked certificates.
  crlSecret: ""
  # With chart: the Pods that issue the certificates.
  job:
    podLabels: {}
    podAnnotations: {}
    resources:
      requests: {cpu: 10m, memory: 96Mi}
      limits: {memory: 256Mi}

# The client Service. Add an external name or address to tls.extraHosts.
service:
  # ClusterIP, NodePort or LoadBalancer. Empty: Kubernetes' default, ClusterIP.
  type: ""
  annotations: {}

networkPolicy:
  # Only members reach the peer port. The metrics port stays open.
  enabled: false
  # Who else reaches the client port, as a rule's `from`. By default, the Pods of this namespace.
  clients:
    - podSelector: {}

# The members' account, as which a restore reads its store.
serviceAccount:
  annotations: {}

# Kubernetes does not let an upgrade change these. For the size, see docs/operate/helm/enlarge-volumes.md.
persistence:
  size: 8Gi
  storageClass: ""

# Flags of etcd, without the dashes in front, such as {quota-backend-bytes: 4294967296}.
config: {}
extraEnv: []
# For the members and the backup Pod: files that a flag names, such as a JWT key or a store's CA.
extraVolumes: []
extraVolumeMounts: []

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
  resources:
    requests: {cpu: 10m, memory: 128Mi}
  podLabels: {}
  podAnnotations: {}
  # With an annotation, the Pod gets the account NAME-backup instead of the namespace's default.
  serviceAccount:
    annotations: {}

# The data of a new cluster. It has no effect on a cluster that exists.
restore:
  # As under `backup`. Every member mounts the claim.
  store: ""
  existingClaim: ""
  envSecret: ""
  # Instead of a store: the path of a snapshot file in the first Pod, which waits for it.
  snapshot: ""
  # More flags of `kvorum restore`, such as --to-time=2026-12-17T09:30:00Z.
  # Clear them afterwards, or they decide the next restore too.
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
# For every Pod. Those under `backup` and `tls.job` override them.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
