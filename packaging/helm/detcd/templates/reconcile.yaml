{{- $name := include "detcd.name" . }}
{{- $tls := include "detcd.clientSecret" . }}
{{- $endpoints := list }}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $endpoints = append $endpoints (printf "%s://%s-%d.$(MEMBERS):2379" (include "detcd.clientScheme" $) $name .) }}
{{- $peers = append $peers (printf "%s://%s-%d.$(MEMBERS):2380" (include "detcd.peerScheme" $) $name .) }}
{{- end -}}
# Before an upgrade, this removes the members whose pods are about to go. Afterwards, it removes any that has restarted
# and added itself in between. It also creates the users.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-reconcile
  labels: {{ include "detcd.labels" . }}
  annotations:
    helm.sh/hook: {{ if .Values.auth.secret }}post-install,{{ end }}pre-upgrade,post-upgrade,pre-rollback,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template:
    metadata:
      labels: {app.kubernetes.io/name: {{ $name }}-reconcile}
    spec:
      restartPolicy: Never
      {{- include "detcd.pod" . | nindent 6 }}
      containers:
      - name: reconcile
        {{- include "detcd.container" . | nindent 8 }}
        env:
        {{- include "detcd.env" . | nindent 8 }}
        {{- with .Values.auth.secret }}
        - name: ETCDCTL_PASSWORD
          valueFrom: {secretKeyRef: {name: {{ quote . }}, key: root}}
        {{- end }}
        command:
        - detcd
        - reconcile
        - --endpoints={{ join "," $endpoints }}
        - --keep-peer-urls={{ join "," $peers }}
        {{- if $tls }}
        - --cacert=/etc/detcd/client-tls/ca.crt
        - --cert=/etc/detcd/client-tls/tls.crt
        - --key=/etc/detcd/client-tls/tls.key
        {{- end }}
        {{- if .Values.auth.secret }}
        - --user=root
        - --enable-auth
        {{- end }}
        {{- range $user := .Values.auth.users }}
        - --ensure-user={{ $user.name }}:/etc/detcd/passwords/{{ $user.name }}
        {{- range $access, $prefixes := omit $user "name" }}
        {{- range $prefixes }}
        - {{ printf "--grant=%s:%s:%s" $user.name $access . | replace "$" "$$" | quote }}
        {{- end }}
        {{- end }}
        {{- end }}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {memory: 128Mi}
        {{- $secrets := dict "client-tls" $tls "passwords" .Values.auth.secret }}
        {{- if or $tls .Values.auth.secret }}
        volumeMounts:
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, mountPath: /etc/detcd/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- end }}
      volumes:
      {{- range $volume, $secret := $secrets }}
      {{- if $secret }}
      - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}}}
      {{- end }}
      {{- end }}
      {{- end }}
