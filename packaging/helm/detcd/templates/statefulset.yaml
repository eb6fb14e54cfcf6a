{{- include "detcd.checks" . }}
{{- $name := include "detcd.name" . }}
{{- $client := include "detcd.clientScheme" . }}
{{- $peer := include "detcd.peerScheme" . }}
{{- $seeds := int .Values.founders }}
{{- if not .Values.bootstrap }}
{{- /* A pod that has lost its volume needs other pods to ask. */}}
{{- $seeds = int (max $seeds 3) }}
{{- end }}
{{- $founders := list }}
{{- range until $seeds }}
{{- $founders = append $founders (printf "%s-%d=%s://%s-%d.$(MEMBERS):2380" $name . $peer $name .) }}
{{- end }}
{{- $secrets := dict "client-tls" (include "detcd.clientSecret" .) "peer-tls" (include "detcd.peerSecret" .) }}
{{- with .Values.auth.secret }}
{{- $secrets = merge $secrets (dict "passwords" . "users" (printf "%s-declared-users" $name)) }}
{{- end }}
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
  minReadySeconds: {{ ternary .Values.minReadySeconds 35 (hasKey .Values "minReadySeconds") | int }}
  selector:
    matchLabels: {{ include "detcd.selector" . }}
  template:
    metadata:
      labels: {{ include "detcd.labels" . }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      enableServiceLinks: false
      {{- with include "detcd.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      # The API server would fill in this alias, which a rollback then could not remove.
      serviceAccount: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: true
      # A surplus pod keeps voting until its member is removed. Any other pod stops at once.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 300 | int }}
      securityContext:
        {{- include "detcd.podSecurityContext" . | nindent 8 }}
      {{- range $field, $value := pick .Values "priorityClassName" "nodeSelector" "tolerations" }}
      {{- with $value }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if .Values.spreading.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ include "detcd.selector" . }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "detcd.selector" . }}
          {{- end }}
      {{- with .Values.spreading.topologyKey }}
      topologySpreadConstraints:
      - topologyKey: {{ . }}
        maxSkew: 1
        whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $.Values.spreading.required }}
        labelSelector:
          matchLabels: {{ include "detcd.selector" $ }}
      {{- end }}
      containers:
      - name: detcd
        image: {{ include "detcd.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        securityContext:
          {{- include "detcd.containerSecurityContext" . | nindent 10 }}
        env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: MEMBERS
          value: {{ $name }}-members.$(NAMESPACE).svc
        {{- /* Tools that run in the pod keep values in a temporary file, and the root is read-only. */}}
        - name: TMPDIR
          value: /var/lib/detcd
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
        - --initial-cluster-state={{ ternary "new" "existing" (or .Values.bootstrap (not (empty .Values.restore.from))) }}
        # A pod that has lost its volume rejoins, a new one adds itself, and the leader removes surplus ones.
        - --auto-replace
        - --auto-join
        - --statefulset=$(NAMESPACE)/{{ $name }}
        - --statefulset-record={{ $name }}-record
        - --listen-metrics-urls=http://0.0.0.0:2381
        {{- if eq $client "https" }}
        - --cert-file=/etc/detcd/client-tls/tls.crt
        - --key-file=/etc/detcd/client-tls/tls.key
        {{- if dig "clientCertAuth" true .Values.tls }}
        - --client-cert-auth
        - --trusted-ca-file=/etc/detcd/client-tls/ca.crt
        {{- end }}
        {{- end }}
        {{- if eq $peer "https" }}
        - --peer-client-cert-auth
        - --peer-cert-file=/etc/detcd/peer-tls/tls.crt
        - --peer-key-file=/etc/detcd/peer-tls/tls.key
        - --peer-trusted-ca-file=/etc/detcd/peer-tls/ca.crt
        # The reverse DNS record of a new pod appears late, so the name is checked instead of the address.
        - --peer-skip-client-san-verification
        - --peer-cert-allowed-hostname={{ if .Values.tls.issuerRef }}peer{{ else }}{{ $name }}-0{{ end }}.$(MEMBERS)
        {{- end }}
        {{- if .Values.auth.secret }}
        - --auth-passwords-dir=/etc/detcd/passwords
        - --auth-users-file=/etc/detcd/users/users.json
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
        {{- with .Values.leaderPriorities }}
        - --leader-priority={{ range $ordinal, $it := . }}{{ if $ordinal }},{{ end }}{{ $name }}-{{ $ordinal }}={{ int64 $it }}{{ end }}
        {{- end }}
        {{- if .Values.disconnectWhenStranded }}
        - --disconnect-when-stranded
        {{- end }}
        {{- range .Values.extraArgs }}
        - {{ quote . }}
        {{- end }}
        ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: probes, containerPort: 2381}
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
