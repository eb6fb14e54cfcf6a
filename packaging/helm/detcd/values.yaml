# Objects are named RELEASE-detcd, or RELEASE if that contains "detcd". The first replaces "detcd", and the second the
# whole name. Never change them later: the volumes have that name, too.
nameOverride: ""
fullnameOverride: ""
# Labels of all objects and pods.
commonLabels: {}

global:
  imageRegistry: ""    # replaces image.registry

image:
  registry: ""    # for a repository that names none
  repository: detcd
  tag: ""    # the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

# Changing this grows or shrinks the cluster, without restarting the other members.
replicas: 3
# The first pods, which bootstrap the cluster once all pods have answered that they are empty. The others join.
founders: 3
# If false, the pods never bootstrap an empty cluster, not even in a new installation.
bootstrap: true
# How long a surplus pod may wait for its removal.
terminationGracePeriodSeconds: 300
# How long a rollout waits after a pod is ready. It must exceed the time for which the cluster's DNS caches a pod's old
# address, or the restarted pods may not reach each other when the next pod stops. Kubernetes before 1.34 ignores it.
minReadySeconds: 35

rbac:
  # Creates a Role with which the members get their StatefulSet, and get and patch the ConfigMap NAME-record. Without
  # those rights, they neither bootstrap nor shrink.
  create: true
# An existing service account. Otherwise rbac.create creates one.
serviceAccountName: ""

storage:
  size: 8Gi    # four times the default storage quota
  className: ""

# A memory limit also becomes --memory-limit-bytes: near it, writes are rejected instead of the pod being killed.
# The rule for its size is in docs/server/operating.md, "Memory".
resources:
  requests: {cpu: 100m, memory: 256Mi}

# Each Secret has tls.crt, tls.key and ca.crt. Its certificate must be valid for servers and clients, and for
# *.NAME-members.NAMESPACE.svc; that for clients also for the Service.
# Any certificate from the peers' CA with that name can act as a member, so give applications their own.
tls:
  clientSecret: ""
  peerSecret: ""
  # A cert-manager issuer that fills in ca.crt, such as {name: my-ca, kind: ClusterIssuer}. It creates both Secrets.
  issuerRef: {}
  # Another issuer for the peers. Use it if others may request any name from issuerRef. Choose it at the installation.
  peerIssuerRef: {}
  # Whether clients need a certificate.
  clientCertAuth: true

auth:
  # Enables authentication before any client is served. This Secret has the passwords, under "root" and each user's name.
  secret: ""
  # Such as [{name: app, readwrite: [/app/], read: [/shared/]}]. The lists are key prefixes. A user who is dropped
  # from this list is deleted.
  users: []

encryption:
  # Enables encryption at rest. The key "key" of this Secret is the key file.
  secret: ""

archive:
  # Enables continuous backup: s3://BUCKET/PREFIX, or a directory in extraVolumeMounts.
  url: ""
  retention: 168h
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL.
  secret: ""

# An archive or a backup file from which a new cluster starts, and optionally a revision or an RFC 3339 time.
restore:
  from: ""
  to: ""

console: false

spreading:
  # Whether two members may never share a node. Otherwise the scheduler only prefers that.
  required: false
  # Also spread them evenly over the values of this node label, such as topology.kubernetes.io/zone.
  topologyKey: ""

# The leader priority of each pod, by ordinal. The healthy pod with the highest one leads; further pods have 0. For two
# zones with clients and an arbiter in a third, spread the pods over the zones, and give the arbiter's pod 0: [2, 1, 0].
leaderPriorities: []
# Whether a pod that cannot serve, although a quorum can, closes its clients' connections so that they move.
disconnectWhenStranded: false

monitoring:
  # A PodMonitor and a PrometheusRule for the Prometheus operator, and a ConfigMap for Grafana's sidecar.
  enabled: false
  labels: {}

networkPolicy:
  # Lets only the members reach the peer port. "auto" does so if clients need credentials and the peers have no TLS.
  enabled: auto
  # Who may reach the client port and the metrics port, as in a NetworkPolicy's `from`. Empty lists allow everyone.
  clientsFrom: []
  metricsFrom: []

# By default, the pods meet the "restricted" standard as user and group 65532. Fields here replace those, and "" removes
# one, as in {runAsUser: 1000, fsGroup: ""}.
podSecurityContext: {}
containerSecurityContext: {}
# Leaves user and groups to OpenShift. It is detected, except by a `helm template` without --api-versions.
openshift: false

priorityClassName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
