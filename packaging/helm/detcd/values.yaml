image:
  repository: detcd
  tag: ""    # the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: []

# Changing this grows or shrinks the cluster, without restarting the other members.
replicas: 3
# The first pods, which bootstrap the cluster, and through which the others join. Do not raise it later.
founders: 3
# Whether empty founders that reach no cluster may bootstrap one. Set it to false after the installation, and before
# you shrink below the founders or grow from fewer than three.
bootstrap: true

storage:
  size: 8Gi    # four times the default storage quota
  className: ""

# A memory limit also becomes --memory-limit-bytes: near it, writes are rejected instead of the pod being killed.
resources:
  requests: {cpu: 100m, memory: 256Mi}

# Each Secret has tls.crt, tls.key and ca.crt. Its certificate must be valid for servers and clients, and for
# *.NAME-members.NAMESPACE.svc; that for clients also for the Service. Clients then need a certificate, too.
tls:
  clientSecret: ""
  peerSecret: ""
  # A cert-manager issuer that fills in ca.crt, such as {name: my-ca, kind: ClusterIssuer}. It creates both Secrets.
  issuerRef: {}

auth:
  # Enables authentication. This Secret has a key "root", and one for each user, with their passwords.
  secret: ""
  # Such as [{name: app, readwrite: [/app/], read: [/shared/]}]. The lists are key prefixes. A user who is dropped
  # from this list is not deleted.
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

monitoring:
  # A PodMonitor and a PrometheusRule for the Prometheus operator, and a ConfigMap for Grafana's sidecar.
  enabled: false
  labels: {}

serviceAccountName: ""
priorityClassName: ""
podAnnotations: {}
nodeSelector: {}
tolerations: []
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
