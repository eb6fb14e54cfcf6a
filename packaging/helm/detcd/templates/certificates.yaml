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
  issuerRef: {{ and (eq $side "peer") $.Values.tls.peerIssuerRef | default $.Values.tls.issuerRef | toJson }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  subject: {organizations: [detcd]}
  dnsNames:
  {{- if eq $side "peer" }}
  - "*.{{ $name }}-members.{{ $.Release.Namespace }}.svc"
  {{- else }}
  # No wildcard, which would cover the name that peers must have.
  {{- range until 9 }}
  - {{ $name }}-{{ . }}.{{ $name }}-members.{{ $.Release.Namespace }}.svc
  {{- end }}
  - {{ $name }}
  - {{ $name }}.{{ $.Release.Namespace }}
  - {{ $name }}.{{ $.Release.Namespace }}.svc
  - {{ $name }}.{{ $.Release.Namespace }}.svc.cluster.local
  - localhost
  ipAddresses: [127.0.0.1]
  {{- end }}
{{- end }}
{{- end }}
