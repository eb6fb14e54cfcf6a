{{- if .Values.monitoring.enabled }}
{{- $name := include "detcd.name" . }}
{{- $labels := merge (dict "app.kubernetes.io/name" $name) .Values.monitoring.labels (.Values.commonLabels | default dict) }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {{ include "detcd.selector" . }}
  podMetricsEndpoints:
  - port: probes
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "alerts.yaml" | trim | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{ merge (dict "grafana_dashboard" "1") $labels | toJson }}
data:
  detcd.json: {{ .Files.Get "dashboard.json" | quote }}
{{- end }}
