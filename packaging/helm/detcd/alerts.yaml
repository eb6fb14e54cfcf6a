# Prometheus rules for what only detcd has. etcd's own rules apply as well.
groups:
- name: detcd
  rules:
  - alert: detcdArchiveBehind
    expr: min by (namespace, job) (detcd_archive_lag_seconds) > 60
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} behind.
