{{- define "detcd.name" -}}
{{ ternary .Release.Name (printf "%s-detcd" .Release.Name) (contains "detcd" .Release.Name) }}
{{- end }}

{{- define "detcd.labels" -}}
{app.kubernetes.io/name: {{ include "detcd.name" . }}}
{{- end }}

{{- define "detcd.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The names of the Secrets with certificates, which are empty without TLS. */}}
{{- define "detcd.clientSecret" -}}
{{ .Values.tls.clientSecret | default (ternary "" (printf "%s-client-tls" (include "detcd.name" .)) (empty .Values.tls.issuerRef)) }}
{{- end }}

{{- define "detcd.peerSecret" -}}
{{ .Values.tls.peerSecret | default (ternary "" (printf "%s-peer-tls" (include "detcd.name" .)) (empty .Values.tls.issuerRef)) }}
{{- end }}

{{- define "detcd.clientScheme" -}}
http{{ if include "detcd.clientSecret" . }}s{{ end }}
{{- end }}

{{- define "detcd.peerScheme" -}}
http{{ if include "detcd.peerSecret" . }}s{{ end }}
{{- end }}

{{/* The variables from which the URLs of the members are built. */}}
{{- define "detcd.env" -}}
- name: NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: MEMBERS
  value: {{ include "detcd.name" . }}-members.$(NAMESPACE).svc
{{- end }}

{{/* What the pods of the members and of the Job have in common. */}}
{{- define "detcd.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $field, $value := pick .Values "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with $value }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "detcd.container" -}}
image: {{ include "detcd.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
