{{/* Rejects what the schema cannot. */}}
{{- define "detcd.checks" -}}
{{- $name := include "detcd.name" . }}
{{- if and .Values.restore.to (not .Values.restore.from) }}
{{- fail "restore.to requires restore.from" }}
{{- end }}
{{- if and .Values.tls.issuerRef (or .Values.tls.clientSecret .Values.tls.peerSecret (not .Values.tls.issuerRef.name)) }}
{{- fail "tls.issuerRef needs a name, and excludes tls.clientSecret and tls.peerSecret" }}
{{- end }}
{{- if and (hasPrefix "/" .Values.archive.url) (not .Values.extraVolumeMounts) }}
{{- fail "a directory in archive.url requires extraVolumeMounts" }}
{{- end }}
{{- if gt (len $name) 50 }}
{{- fail "the release's name is too long for the names of its objects" }}
{{- end }}
{{- if and .Values.auth.users (not .Values.auth.secret) }}
{{- fail "auth.users requires auth.secret" }}
{{- end }}
{{- if and .Values.tls.peerIssuerRef (not (and .Values.tls.issuerRef .Values.tls.peerIssuerRef.name)) }}
{{- fail "tls.peerIssuerRef needs a name, and requires tls.issuerRef" }}
{{- end }}
{{- $users := dict }}
{{- range .Values.auth.users }}
{{- if hasKey $users .name }}{{ fail (printf "auth.users has %s twice" .name) }}{{ end }}
{{- $_ := set $users .name true }}
{{- end }}
{{- /* Pods of 0.3.0 neither wait for their removal nor remove others. `helm template` cannot see them. */}}
{{- $running := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- if lt (int .Values.replicas) $running }}
{{- range until $running }}
{{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
{{- if not (contains "--statefulset=" (toJson .spec.containers)) }}
{{- fail (printf "%s is from 0.3.0's chart; upgrade with replicas=%d, and shrink once all pods are new" .metadata.name $running) }}
{{- else if ne .spec.serviceAccountName (include "detcd.serviceAccount" $ | default "default") }}
{{- fail (printf "%s would lose its Role; upgrade with replicas=%d, and shrink once all pods are new" .metadata.name $running) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
