# The values with which kubernetes/chart.py runs the chart: every feature that needs no other controller.
tls: {clientSecret: tls, peerSecret: tls}
auth:
  secret: passwords
  users:
  - {name: app, readwrite: [/app/], read: [/shared/]}
encryption: {secret: master-key}
archive: {url: /archive, secret: aws}
console: true
resources:
  limits: {memory: 2Gi}
spreading: {required: true, topologyKey: topology.kubernetes.io/zone}
extraArgs: [--bcrypt-cost=4]
extraVolumes:
- {name: archive, persistentVolumeClaim: {claimName: archive}}
extraVolumeMounts:
- {name: archive, mountPath: /archive}
