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
  - alert: detcdNoMemory
    expr: max by (namespace, job, server_id) (etcd_debugging_server_alarms{alarm_type="NOMEMORY"}) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.job }} rejects writes, because member {{ $labels.server_id }} is low on memory."
  - alert: detcdDiskFull
    expr: detcd_server_is_disk_full > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The disk of {{ $labels.instance }} is full.
  - alert: detcdTwoHistories
    expr: detcd_server_has_two_histories > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: A peer of {{ $labels.instance }} has a different history. Stop the members on the wrong side.
  - alert: detcdKeyReloadFailing
    expr: increase(detcd_encryption_key_reload_failures_total[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} cannot reload its encryption keys, so a restart may fail."
