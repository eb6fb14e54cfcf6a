# Prometheus rules for what only detcd has. etcd's own rules apply as well.
groups:
- name: detcd
  rules:
  - alert: detcdArchiveBehind
    # A member without a leader counts only if all are without one.
    expr: >-
      (min by (namespace, job)
      (detcd_archive_lag_seconds unless on (namespace, job, instance) etcd_server_has_leader == 0)
      or min by (namespace, job) (detcd_archive_lag_seconds)) > 60
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} behind.
  - alert: detcdArchiveUnhealthy
    expr: max by (namespace, job, state) (detcd_archive_status{state=~"broken|wrong_key|diverged"}) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: A member of {{ $labels.job }} reports its archive as {{ $labels.state }}.
  - alert: detcdArchiveObjectLost
    # A member audits when it starts, so its first sample may already have the break.
    expr: >-
      max by (namespace, job) (increase(detcd_archive_breaks_total[1h]) > 0
      or detcd_archive_breaks_total > 0 unless detcd_archive_breaks_total offset 1h)
    labels: {severity: warning}
    annotations:
      summary: The archive of {{ $labels.job }} has lost an object. Run detcd verify.
  - alert: detcdArchiveGap
    expr: >-
      max by (namespace, job) (increase(detcd_archive_gaps_total[1h]) > 0
      or detcd_archive_gaps_total > 0 unless detcd_archive_gaps_total offset 1h)
    labels: {severity: warning}
    annotations:
      summary: The archive of {{ $labels.job }} has a gap, whose revisions cannot be restored. Run detcd verify.
  - alert: detcdArchiveRetentionFailing
    expr: max by (namespace, job) (increase(detcd_archive_delete_failures_total[15m])) > 0
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.job }} cannot delete expired objects, so its archive keeps growing."
  - alert: detcdArchiveUnverified
    expr: max by (namespace, job) (detcd_archive_status{state="unverified"}) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      summary: "{{ $labels.job }} cannot read its archive."
  - alert: detcdStandbyBehind
    expr: max by (namespace, job) (detcd_standby_lag_seconds) > 10
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The standby {{ $labels.job }} is {{ $value | humanizeDuration }} behind its source.
  - alert: detcdStandbyStopped
    expr: max by (namespace, job) (detcd_standby_status{state="stopped"}) > 0
    labels: {severity: critical}
    annotations:
      summary: The standby {{ $labels.job }} cannot follow its source, and needs a new seed.
  - alert: detcdStandbyDiffers
    expr: max by (namespace, job) (detcd_standby_differs) > 0
    labels: {severity: critical}
    annotations:
      summary: The standby {{ $labels.job }} has other data than its source.
  - alert: detcdStandbyFailing
    expr: max by (namespace, job) (detcd_standby_failing) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The standby {{ $labels.job }} cannot follow or check its source. etcdctl endpoint status says why.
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
  - alert: detcdValuesDamaged
    expr: detcd_value_files_damaged_values > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.instance }} has damaged values that no peer has replaced. Its log names a key."
  - alert: detcdTwoHistories
    expr: detcd_server_has_two_histories > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: A peer of {{ $labels.instance }} has a different history. Keep all data directories, and read the log.
  - alert: detcdComparisonIncomplete
    expr: >-
      sum by (namespace, job, check) (increase(detcd_server_comparisons_total{result="incomplete"}[1h])) > 0
      unless sum by (namespace, job, check) (increase(detcd_server_comparisons_total{result="complete"}[1h])) > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.job }} cannot compare the {{ $labels.check }} of all members."
  - alert: detcdKeyReloadFailing
    expr: increase(detcd_encryption_key_reload_failures_total[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} cannot reload its encryption keys, so a restart may fail."
  - alert: detcdCertificateExpiring
    # A certificate that lasts less than two weeks needs a shorter time here.
    expr: detcd_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: The certificate in --{{ $labels.flag }} of {{ $labels.instance }} has less than a week left.
