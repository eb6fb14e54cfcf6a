# The leader records here that the cluster exists. From then on, pods without volumes bootstrap no empty cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "detcd.name" . }}-record
  labels: {{ include "detcd.labels" . }}
