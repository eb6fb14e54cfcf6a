# For `promtool test rules`. In each test, the first cluster or member has the trouble, and the others only seem to.
rule_files: [detcd/alerts.yaml]
tests:
- interval: 1m
  input_series:
  - {series: 'detcd_archive_lag_seconds{job="a", instance="1"}', values: 0+60x10}
  - {series: 'detcd_archive_lag_seconds{job="a", instance="2"}', values: 0x10}
  - {series: 'etcd_server_has_leader{job="a", instance="2"}', values: 0x10}
  - {series: 'detcd_archive_lag_seconds{job="b", instance="1"}', values: 0+60x10}
  - {series: 'detcd_archive_lag_seconds{job="b", instance="2"}', values: 4x10}
  alert_rule_test:
  - {eval_time: 3m, alertname: detcdArchiveBehind}
  - eval_time: 5m
    alertname: detcdArchiveBehind
    exp_alerts:
    - exp_labels: {job: a, severity: critical}
      exp_annotations: {summary: The archive of a is 5m 0s behind.}
- interval: 1m
  input_series:
  - {series: 'detcd_archive_status{job="a", instance="1", state="wrong_key"}', values: 1x70}
  - {series: 'detcd_archive_status{job="a", instance="2", state="wrong_key"}', values: 0x70}
  - {series: 'detcd_archive_status{job="b", instance="1", state="unverified"}', values: 1x70}
  - {series: 'detcd_archive_breaks_total{job="a", instance="1"}', values: 1x70}
  - {series: 'detcd_archive_breaks_total{job="b", instance="1"}', values: 0x70}
  alert_rule_test:
  - eval_time: 6m
    alertname: detcdArchiveUnhealthy
    exp_alerts:
    - exp_labels: {job: a, state: wrong_key, severity: critical}
      exp_annotations: {summary: A member of a reports its archive as wrong_key.}
  - eval_time: 6m
    alertname: detcdArchiveObjectLost
    exp_alerts:
    - exp_labels: {job: a, severity: warning}
      exp_annotations: {summary: The archive of a has lost an object. Run detcd verify.}
  - {eval_time: 65m, alertname: detcdArchiveObjectLost}
  - eval_time: 65m
    alertname: detcdArchiveUnverified
    exp_alerts:
    - exp_labels: {job: b, severity: info}
      exp_annotations: {summary: b cannot read its archive.}
- interval: 1m
  input_series:
  - {series: 'etcd_debugging_server_alarms{job="a", instance="1", server_id="f", alarm_type="NOMEMORY"}', values: 1x5}
  - {series: 'etcd_debugging_server_alarms{job="a", instance="2", server_id="f", alarm_type="NOMEMORY"}', values: 1x5}
  - {series: 'etcd_debugging_server_alarms{job="b", instance="1", server_id="e", alarm_type="NOMEMORY"}', values: 0x5}
  - {series: 'etcd_debugging_server_alarms{job="b", instance="1", server_id="e", alarm_type="NOSPACE"}', values: 1x5}
  - {series: 'detcd_server_is_disk_full{instance="1"}', values: 1x5}
  - {series: 'detcd_server_is_disk_full{instance="2"}', values: 0 0 1 0 0 0}
  - {series: 'detcd_server_has_two_histories{instance="1"}', values: 1x5}
  - {series: 'detcd_server_has_two_histories{instance="2"}', values: 0 0 1 0 0 0}
  alert_rule_test:
  - eval_time: 2m
    alertname: detcdNoMemory
    exp_alerts:
    - exp_labels: {job: a, server_id: f, severity: critical}
      exp_annotations: {summary: "a rejects writes, because member f is low on memory."}
  - eval_time: 2m
    alertname: detcdDiskFull
    exp_alerts:
    - exp_labels: {instance: "1", severity: critical}
      exp_annotations: {summary: The disk of 1 is full.}
  - eval_time: 2m
    alertname: detcdTwoHistories
    exp_alerts:
    - exp_labels: {instance: "1", severity: critical}
      exp_annotations: {summary: "A peer of 1 has a different history. Keep all data directories, and read the log."}
- interval: 1m
  input_series:
  - {series: 'detcd_encryption_key_reload_failures_total{instance="1"}', values: 0+1x20}
  - {series: 'detcd_encryption_key_reload_failures_total{instance="2"}', values: 0 1x20}
  alert_rule_test:
  - eval_time: 12m
    alertname: detcdKeyReloadFailing
    exp_alerts:
    - exp_labels: {instance: "1", severity: warning}
      exp_annotations: {summary: "1 cannot reload its encryption keys, so a restart may fail."}
- interval: 1m
  input_series:
  - {series: 'detcd_server_comparisons_total{job="a", check="hash", result="incomplete"}', values: 0+1x40}
  - {series: 'detcd_server_comparisons_total{job="a", check="hash", result="complete"}', values: 7x40}
  - {series: 'detcd_server_comparisons_total{job="a", check="digest", result="incomplete"}', values: 0 5x39}
  - {series: 'detcd_server_comparisons_total{job="a", check="digest", result="complete"}', values: 0+60x40}
  alert_rule_test:
  - eval_time: 35m
    alertname: detcdComparisonIncomplete
    exp_alerts:
    - exp_labels: {job: a, check: hash, severity: warning}
      exp_annotations: {summary: a cannot compare the hash of all members.}
- interval: 1m
  input_series:
  - {series: 'detcd_archive_gaps_total{job="a", instance="1"}', values: 0x5 1x70}
  - {series: 'detcd_archive_gaps_total{job="b", instance="1"}', values: 0x75}
  - {series: 'detcd_archive_delete_failures_total{job="a", instance="1"}', values: 0+1x75}
  - {series: 'detcd_archive_delete_failures_total{job="b", instance="1"}', values: 0 3x74}
  - {series: 'detcd_tls_certificate_expiry_timestamp_seconds{instance="1", flag="cert-file"}', values: 500000x75}
  - {series: 'detcd_tls_certificate_expiry_timestamp_seconds{instance="2", flag="cert-file"}', values: 700000x75}
  alert_rule_test:
  - eval_time: 10m
    alertname: detcdArchiveGap
    exp_alerts:
    - exp_labels: {job: a, severity: warning}
      exp_annotations: {summary: "The archive of a has a gap, whose revisions cannot be restored. Run detcd verify."}
  - {eval_time: 70m, alertname: detcdArchiveGap}
  - eval_time: 65m
    alertname: detcdArchiveRetentionFailing
    exp_alerts:
    - exp_labels: {job: a, severity: warning}
      exp_annotations: {summary: "a cannot delete expired objects, so its archive keeps growing."}
  - eval_time: 10m
    alertname: detcdCertificateExpiring
    exp_alerts:
    - exp_labels: {instance: "1", flag: cert-file, severity: warning}
      exp_annotations: {summary: The certificate in --cert-file of 1 has less than a week left.}
