{{- $enabled := (.Values.networkPolicy).enabled }}
{{- $hasCertificates := and (eq (include "detcd.clientScheme" .) "https") (dig "clientCertAuth" true .Values.tls) }}
{{- $isExposed := and (or .Values.auth.secret $hasCertificates) (eq (include "detcd.peerScheme" .) "http") }}
{{- if ternary $enabled $isExposed (kindIs "bool" $enabled) }}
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
    {{- with (.Values.networkPolicy).clientsFrom }}
    from: {{ toJson . }}
    {{- end }}
  - ports: [{port: 2381}]
    {{- with (.Values.networkPolicy).metricsFrom }}
    from: {{ toJson . }}
    {{- end }}
  {{- if not $enabled }}
  # The ports of sidecars stay open.
  - ports: [{port: 1, endPort: 2378}, {port: 2382, endPort: 65535}]
  {{- end }}
{{- end }}
