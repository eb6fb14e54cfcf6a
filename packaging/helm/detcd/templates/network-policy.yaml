{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "detcd.name" . }}
  labels: {{ include "detcd.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "detcd.selector" . }}
  policyTypes: [Ingress]
  ingress:
  - ports: [{port: 2379}, {port: 2380}]
    from:
    - podSelector:
        matchLabels: {{ include "detcd.selector" . }}
  - ports: [{port: 2379}]
    {{- with .Values.networkPolicy.clientsFrom }}
    from: {{ toJson . }}
    {{- end }}
  - ports: [{port: 2381}]
    {{- with .Values.networkPolicy.metricsFrom }}
    from: {{ toJson . }}
    {{- end }}
{{- end }}
