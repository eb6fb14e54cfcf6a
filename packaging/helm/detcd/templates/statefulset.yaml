{{- $name := include "detcd.name" . }}
{{- $client := include "detcd.clientScheme" . }}
{{- $peer := include "detcd.peerScheme" . }}
{{- $replicas := int .Values.replicas }}
{{- $seeds := int .Values.founders }}
{{- if not .Values.bootstrap }}
{{- /* A pod that has lost its volume needs other pods to ask. */}}
{{- $seeds = int (max $seeds 3) }}
{{- else if or (lt $replicas $seeds) (and (gt $replicas $seeds) (lt $seeds 3)) }}
{{- /* Empty founders could bootstrap a second cluster. */}}
{{- fail "for a new cluster, set founders to the number of replicas; to resize this one, set bootstrap=false" }}
{{- end }}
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
{{- if and .Values.restore.from (not .Values.bootstrap) .Release.IsInstall }}
{{- fail "restore.from requires bootstrap" }}
{{- end }}
{{- $founders := list }}
{{- range until $seeds }}
{{- $founders = append $founders (printf "%s-%d=%s://%s-%d.$(MEMBERS):2380" $name . $peer $name .) }}
{{- end }}
{{- $secrets := dict "client-tls" (include "detcd.clientSecret" .) "peer-tls" (include "detcd.peerSecret" .) }}
{{- $_ := set $secrets "encryption" .Values.encryption.secret -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "detcd.labels" . }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  # The first member cannot become ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "detcd.labels" . }}
  template:
    metadata:
      labels: {{ include "detcd.labels" . }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "detcd.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- if .Values.spreading.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ include "detcd.labels" . }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "detcd.labels" . }}
          {{- end }}
      {{- with .Values.spreading.topologyKey }}
      topologySpreadConstraints:
      - topologyKey: {{ . }}
        maxSkew: 1
        whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $.Values.spreading.required }}
        labelSelector:
          matchLabels: {{ include "detcd.labels" $ }}
      {{- end }}
      containers:
      - name: detcd
        {{- include "detcd.container" . | nindent 8 }}
        env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        {{- include "detcd.env" . | nindent 8 }}
        {{- if dig "limits" "memory" "" (.Values.resources | default dict) }}
        - name: ETCD_MEMORY_LIMIT_BYTES
          valueFrom: {resourceFieldRef: {resource: limits.memory}}
        {{- end }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
        {{- with .Values.archive.secret }}
        envFrom:
        - secretRef: {name: {{ quote . }}}
        {{- end }}
        command:
        - detcd
        - --name=$(POD)
        - --data-dir=/var/lib/detcd/default
        - --listen-client-urls={{ $client }}://0.0.0.0:2379
        - --advertise-client-urls={{ $client }}://$(POD).$(MEMBERS):2379
        - --listen-peer-urls={{ $peer }}://0.0.0.0:2380
        - --initial-advertise-peer-urls={{ $peer }}://$(POD).$(MEMBERS):2380
        - "--initial-cluster={{ join ",\\\n          " $founders }}"
        - --initial-cluster-state={{ ternary "new" "existing" .Values.bootstrap }}
        # A pod that has lost its volume rejoins, and a new one adds itself.
        - --auto-replace
        - --auto-join
        - --listen-metrics-urls=http://0.0.0.0:2381
        {{- if eq $client "https" }}
        - --client-cert-auth
        - --cert-file=/etc/detcd/client-tls/tls.crt
        - --key-file=/etc/detcd/client-tls/tls.key
        - --trusted-ca-file=/etc/detcd/client-tls/ca.crt
        {{- end }}
        {{- if eq $peer "https" }}
        - --peer-client-cert-auth
        - --peer-cert-file=/etc/detcd/peer-tls/tls.crt
        - --peer-key-file=/etc/detcd/peer-tls/tls.key
        - --peer-trusted-ca-file=/etc/detcd/peer-tls/ca.crt
        # The reverse DNS record of a new pod appears late. Use a CA that signs only these members' certificates.
        - --peer-skip-client-san-verification
        {{- end }}
        {{- if .Values.encryption.secret }}
        - --encryption-key-file=/etc/detcd/encryption/key
        {{- end }}
        {{- with .Values.archive.url }}
        - {{ printf "--archive-url=%s" . | quote }}
        - --archive-retention={{ $.Values.archive.retention }}
        {{- end }}
        {{- with .Values.restore.from }}
        - {{ printf "--restore-from=%s" . | quote }}
        {{- with $.Values.restore.to }}
        - "--restore-to={{ if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}"
        {{- end }}
        {{- end }}
        {{- if .Values.console }}
        - --enable-console
        {{- end }}
        {{- range .Values.extraArgs }}
        - {{ quote . }}
        {{- end }}
        ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: probes, containerPort: 2381}
        # A member answers no probe while it restores or waits to join.
        startupProbe:
          httpGet: {path: /livez, port: probes}
          periodSeconds: 2
          failureThreshold: 1800
        livenessProbe:
          httpGet: {path: /livez, port: probes}
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /readyz, port: probes}
          periodSeconds: 5
          timeoutSeconds: 5
        resources: {{ .Values.resources | default dict | toJson }}
        volumeMounts:
        - {name: data, mountPath: /var/lib/detcd}
        {{- $volumes := .Values.extraVolumes }}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, mountPath: /etc/detcd/{{ $volume }}, readOnly: true}
        {{- $volumes = append $volumes (dict "name" $volume "secret" (dict "secretName" $secret)) }}
        {{- end }}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
      {{- with $volumes }}
      volumes: {{ toYaml . | nindent 6 }}
      {{- end }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.storage.className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ .Values.storage.size }}
