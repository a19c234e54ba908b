# Number of pods. The cluster is founded when all of them have met. Lower it by one at a time.
nodes: 3
# Replicas of each key, 0 to 3. Only the value at the first installation counts.
replicas: 1
# "spread", or "whole" for applications without hash tags. Later changes are made with `fulmar cluster layout`.
layout: spread

image:
  # cli/packaging/build-image builds it; push it to a registry that the cluster can reach.
  repository: fulmar
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# A node runs one shard per whole CPU of its limit, and caches in half of its memory limit.
resources:
  requests: {cpu: "2", memory: 2Gi}
  limits: {cpu: "2", memory: 2Gi}

# Any other setting, by its key in fulmar.toml. Example: {max_memory: 1400MiB, eviction: s3-fifo}
settings: {}

# A Service NAME-sentinel at port 26379, for applications that ask Sentinels for their master.
sentinel:
  enabled: false
  names: [mymaster]

# A Service NAME-memcached at port 11211.
memcached:
  enabled: false

# Seconds that a stopping pod has to hand over its keys. Kubernetes is asked for ten more.
# Default: as long as it makes progress, for which Kubernetes is asked for six hours.
drainTimeout: null

# A stopping pod writes a snapshot to its volume, and loads it at its start.
snapshots:
  enabled: true
  # Seconds that writing it may take: enough for 256 GB at 75 MB/s. A pod stops as soon as it is done.
  timeout: 3600

auth:
  # A Secret whose key `password` clients must give. Default: no password.
  existingSecret: ""

clusterSecret:
  # A Secret whose key `secret` the nodes share. Default: a random one, which upgrades keep.
  # Set this if the chart is rendered without access to the cluster, as by Argo CD.
  existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. Turns plain text off on all ports.
  existingSecret: ""
  # Whether clients need a certificate: "yes", "no" or "optional".
  authClients: "no"

zones:
  # The node label that names a zone. Pods are spread over zones, and so are copies if pods carry this label too.
  label: topology.kubernetes.io/zone
  # ScheduleAnyway or DoNotSchedule.
  whenUnsatisfiable: ScheduleAnyway

# The volume holds a node's identity and votes, and for a moment two snapshots.
storage:
  size: 4Gi
  className: ""

# A second volume, for cold values. Kubernetes can't add it to a StatefulSet that exists.
flash:
  enabled: false
  # The volume, and the file on it, which must leave room for the file system.
  size: 100Gi
  fileSize: 90GiB
  className: ""

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# RuntimeDefault forbids io_uring, so the server uses epoll. See docs/tasks/kubernetes.md.
seccompProfile:
  type: RuntimeDefault

clusterDomain: cluster.local
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
