{{- $name := include "detcd.name" . }}
{{- if .Values.tls.issuerRef }}
{{- range $side := list "client" "peer" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $side }}
  labels: {{ include "detcd.labels" $ }}
spec:
  secretName: {{ include (printf "detcd.%sSecret" $side) $ }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  subject: {organizations: [detcd]}
  dnsNames:
  - "*.{{ $name }}-members.{{ $.Release.Namespace }}.svc"
  {{- if eq $side "client" }}
  - {{ $name }}
  - {{ $name }}.{{ $.Release.Namespace }}
  - {{ $name }}.{{ $.Release.Namespace }}.svc
  - {{ $name }}.{{ $.Release.Namespace }}.svc.cluster.local
  - localhost
  ipAddresses: [127.0.0.1]
  {{- end }}
{{- end }}
{{- end }}
