{{/*
`helm upgrade --reuse-values` ignores the defaults of a newer chart. So the templates repeat the default of each value
that 0.3.0 lacked.
*/}}

{{- define "detcd.name" -}}
{{- $chart := .Values.nameOverride | default "detcd" -}}
{{ .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name)) }}
{{- end }}

{{/* An overridden name, such as etcd, may be the label of another chart's pods, too. */}}
{{- define "detcd.selector" -}}
{{- $name := include "detcd.name" . -}}
{app.kubernetes.io/name: {{ $name }}{{ if not (contains "detcd" $name) }}, app.kubernetes.io/part-of: detcd{{ end }}}
{{- end }}

{{- define "detcd.labels" -}}
{{ merge (include "detcd.selector" . | fromYaml) (.Values.commonLabels | default dict) | toJson }}
{{- end }}

{{- define "detcd.image" -}}
{{- $registry := (.Values.global).imageRegistry | default .Values.image.registry -}}
{{- if and $registry (not (regexMatch "^([^/]*[.:][^/]*|localhost)/" .Values.image.repository)) }}{{ $registry }}/{{ end -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Empty for the namespace's default account. */}}
{{- define "detcd.serviceAccount" -}}
{{ .Values.serviceAccountName | default (ternary (include "detcd.name" .) "" (dig "create" true (.Values.rbac | default dict))) }}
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

{{/* Takes a list of two maps, and replaces the fields of the first by those of the second. "" removes a field. */}}
{{- define "detcd.override" -}}
{{- $fields := first . }}
{{- range $field, $value := last . }}
{{- $_ := set $fields $field $value }}
{{- if has (toJson $value) (list "null" `""`) }}{{ $_ = unset $fields $field }}{{ end }}
{{- end -}}
{{ toYaml $fields }}
{{- end }}

{{- define "detcd.podSecurityContext" -}}
{{- $fields := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (or .Values.openshift (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
{{- $fields = merge $fields (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) }}
{{- end -}}
{{ include "detcd.override" (list $fields .Values.podSecurityContext) }}
{{- end }}

{{- define "detcd.containerSecurityContext" -}}
{{- $fields := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
{{ include "detcd.override" (list $fields .Values.containerSecurityContext) }}
{{- end }}
