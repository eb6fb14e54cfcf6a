{{- if .Values.auth.secret }}
# The members follow this file without a restart.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "detcd.name" . }}-declared-users
  labels: {{ include "detcd.labels" . }}
data:
  users.json: {{ dict "users" .Values.auth.users | toRawJson | b64enc }}
{{- end }}
