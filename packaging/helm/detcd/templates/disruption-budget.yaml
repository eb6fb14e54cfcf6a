apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "detcd.name" . }}
  labels: {{ include "detcd.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "detcd.selector" . }}
