apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "detcd.name" . }}
  labels: {{ include "detcd.labels" . }}
spec:
  maxUnavailable: 1
  # Otherwise a cluster without a quorum would block every drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "detcd.selector" . }}
