# See docs/operate/kubernetes.md.
#
# `server`, `coordinator`, `worker`, `admin` and each group in `serving` also
# accept these Kubernetes fields: env, volumes, volumeMounts, nodeSelector,
# nodeAffinity, tolerations, priorityClassName, runtimeClassName,
# serviceAccountName, podLabels and podAnnotations.
# `flags` maps a program's flags, without dashes, to values.

image:
  repository: paramo
  tag: ""  # Defaults to the chart's appVersion.
  digest: ""  # sha256:...; it takes precedence over the tag.
  pullPolicy: IfNotPresent
  pullSecrets: []  # Names of Secrets.

# A power of two, which cannot change after installation. With 0, a cluster keeps
# its shards, and a new one gets four for each server, and at least 64.
shards: 0
replicationFactor: 2  # Copies of each shard.

server:
  replicas: 3  # Drain the highest ordinals before you lower this.
  storage:
    size: 20Gi  # To raise it later, see "Grow the volumes" in the docs.
    className: ""  # Empty selects the default StorageClass.
  # Such as 18Gi. Set it if the volume does not enforce its size, as on a node's
  # own disk. Empty means no limit.
  diskLimit: ""
  # A server sizes its buffers and row cache from the memory limit, at least
  # 256Mi.
  resources:
    requests: {cpu: 500m}
    limits: {memory: 2Gi}
  antiAffinity: preferred  # `required` never puts two servers on one node.
  zoneFrom: zone  # Or `node`. Copies of a shard avoid sharing a node anyway.
  startupSeconds: 3600  # Time allowed for reading the data directory.
  terminationGracePeriodSeconds: 600  # Covers the handover and the last flush.
  flags:
    # An upgrade restarts the coordinator at the same time as the first server,
    # which waits a fifth of this time for it. A server that holds the last
    # copy of a shard waits all of it for its peer.
    handover-timeout: 5m

coordinator:
  replicas: 1  # More than one needs etcd.
  storage:  # Unused with etcd.
    size: 1Gi
    className: ""
  # After a power loss of all replicas, accept the loss of unsynced pushes
  # without an operator.
  recoverAfterPowerLoss: false
  etcd:
    endpoints: []  # HOST:PORT of each member.
    caSecret: ""  # A Secret with ca.crt, for TLS; or set the flag insecure-etcd.
    clientSecret: ""  # A Secret with tls.crt and tls.key.
    user: ""
    passwordSecret: ""  # A Secret with the key `password`.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  antiAffinity: preferred
  flags: {}
  #   failure-timeout: 2s  # Silence before a failover; more above 100 servers.
  #   restart-grace: 5m  # Wait before a stopped server's shards are copied.
  #   crash-grace: 1m  # The same for a server that crashed or is cut off.

# The pod for `kubectl exec`. It also applies the snapshot schedule.
admin:
  resources:
    requests: {cpu: 10m, memory: 64Mi}

# Setting either `job` or `command` creates a Job. Its name is a hash of these
# values, so optional ones are comments: a new default would replace the Job.
worker:
  job: {}  # The contents of a job file, for the built-in worker.
  # command: [python, /app/train.py]  # Your own program, in `image`.
  # replicas: 1  # Pods that run `command`; 0 pauses the training.
  # kind: Job  # A Deployment replaces evicted pods at once, but never completes.
  # run: "2026-12-29"  # The run of `command`, or the day of `job`. Quote it.
  # terminationGracePeriodSeconds: 120  # Half for a step, and half for the save.
  # credentialsSecret: ""  # A Secret whose keys are AWS_* variables.
  # serviceAccount: {create: false, annotations: {}}  # Named NAME-worker.
  # cache: {size: 200Gi, className: ""}  # A volume per pod for `job`'s parsed data.
  gpus: 0  # Per worker.
  image: ""  # Defaults to the main image, with the tag suffix -cuda for GPUs.
  backoffLimit: 20  # Failed pods before the Job fails.
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  flags: {}

# Groups of serving replicas, by a short name. These are a group's defaults.
serving: {}
#   shop:
#     model: shop  # The group's name.
#     alias: production
#     store: URL  # The store of `snapshots`.
#     shards: 1
#     copies: 2  # Replicas of each shard; 0 removes the group.
#     resources:  # A replica keeps its rows within the memory limit.
#       requests: {cpu: 500m, ephemeral-storage: 4Gi}  # Disk for other rows.
#       limits: {memory: 2Gi}
#     scores: false  # Scores a built-in model over HTTP, on port 7740.
#     rowFormat: stored  # Or int8, one byte per value.
#     antiAffinity: preferred
#     startupSeconds: 3600
#     flags: {}

tls:
  enabled: true
  # Who creates the Secrets NAME-tls-ROLE: `helm`, `cert-manager` or `external`.
  source: helm
  # days: 1095  # Validity of the certificates; 30 by default with cert-manager.
  # For cert-manager, set one of these.
  createIssuer: false  # Creates an Issuer with a CA that lasts 20 years.
  issuerRef: {}  # Your own, such as {name: paramo-ca, kind: Issuer}.

# Setting either `url` or `claim` enables the schedule.
snapshots:
  url: ""  # s3://BUCKET/PREFIX
  credentialsSecret: ""  # A Secret whose keys are AWS_* variables.
  claim: ""  # A ReadWriteMany PersistentVolumeClaim, mounted at /snapshots.
  every: 1h  # A duration, `adaptive` or `never`.
  keep: 24

# A ServiceAccount NAME for the pods that use the snapshot store: servers,
# coordinators, serving replicas and admin. A component's serviceAccountName
# takes precedence.
serviceAccount:
  create: false
  annotations: {}  # Such as eks.amazonaws.com/role-arn.

dashboard:
  # A Secret with the key `password`. Without it, the dashboard is reachable
  # only through `kubectl port-forward`.
  passwordSecret: ""

networkPolicy:
  enabled: true
  # Lists of NetworkPolicy peers that may connect.
  clients: []  # In addition to this namespace's pods labelled NAME-client=true.
  metrics: []
  dashboard: []

# A PodMonitor and alert rules for the Prometheus Operator.
monitoring:
  enabled: false
  labels: {}
  # A ConfigMap with the dashboard, for the sidecar of Grafana's chart. Enable it
  # in only one release for each Grafana; the dashboard shows all namespaces.
  grafana:
    enabled: false
    labels: {grafana_dashboard: "1"}

# The chart refuses to resize the memory of a server or serving pod in place,
# because such restarts ignore the disruption budgets. If you may not create a
# ValidatingAdmissionPolicy, set this, and resize one pod at a time.
allowMemoryResize: false

# Lets the upgrade to this revision, and no later one, make a change that the
# chart refuses as unsafe. The refusal gives the number.
forceRevision: 0

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
