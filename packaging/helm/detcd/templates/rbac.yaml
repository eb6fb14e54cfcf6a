{{- $name := include "detcd.name" . }}
{{- if dig "create" true (.Values.rbac | default dict) }}
{{- if not .Values.serviceAccountName }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{ include "detcd.labels" . }}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{ include "detcd.labels" . }}
rules:
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ $name }}]
  verbs: [get]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ $name }}-record]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{ include "detcd.labels" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
# Without a namespace, it is in that of the binding.
- {kind: ServiceAccount, name: {{ include "detcd.serviceAccount" . | quote }}}
{{- end }}
