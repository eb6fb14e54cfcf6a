# Rendered by packaging/helm/render. Three members, each with its own volume. Clients connect to http://detcd:2379, and
# anyone who can reach a member can read and write every key. Changing `replicas` adds and removes members.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: detcd
  labels: {"app.kubernetes.io/name":"detcd"}
spec:
  maxUnavailable: 1
  # Otherwise a cluster without a quorum would block every drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: detcd}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: detcd
  labels: {"app.kubernetes.io/name":"detcd"}
---
# The leader records here that the cluster exists. From then on, pods without volumes bootstrap no empty cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: detcd-record
  labels: {"app.kubernetes.io/name":"detcd"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: detcd
  labels: {"app.kubernetes.io/name":"detcd"}
rules:
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [detcd]
  verbs: [get]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [detcd-record]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: detcd
  labels: {"app.kubernetes.io/name":"detcd"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: detcd}
subjects:
# Without a namespace, it is in that of the binding.
- {kind: ServiceAccount, name: "detcd"}
---
apiVersion: v1
kind: Service
metadata:
  name: detcd
  labels: {"app.kubernetes.io/name":"detcd"}
spec:
  selector: {app.kubernetes.io/name: detcd}
  ports:
  - {name: client, port: 2379}
---
# A DNS name for each member. Members must resolve each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: detcd-members
  labels: {"app.kubernetes.io/name":"detcd"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: detcd}
  ports:
  - {name: client, port: 2379}
  - {name: peer, port: 2380}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: detcd
  labels: {"app.kubernetes.io/name":"detcd"}
spec:
  serviceName: detcd-members
  replicas: 3
  # The first member cannot become ready without a quorum.
  podManagementPolicy: Parallel
  minReadySeconds: 35
  selector:
    matchLabels: {app.kubernetes.io/name: detcd}
  template:
    metadata:
      labels: {"app.kubernetes.io/name":"detcd"}
    spec:
      enableServiceLinks: false
      serviceAccountName: "detcd"
      # The API server would fill in this alias, which a rollback then could not remove.
      serviceAccount: "detcd"
      automountServiceAccountToken: true
      # A surplus pod keeps voting until its member is removed. Any other pod stops at once.
      terminationGracePeriodSeconds: 300
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: detcd}
      containers:
      - name: detcd
        image: detcd:0.6.0
        imagePullPolicy: IfNotPresent
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        env:
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: MEMBERS
          value: detcd-members.$(NAMESPACE).svc
        - name: TMPDIR
          value: /var/lib/detcd
        command:
        - detcd
        - --name=$(POD)
        - --data-dir=/var/lib/detcd/default
        - --listen-client-urls=http://0.0.0.0:2379
        - --advertise-client-urls=http://$(POD).$(MEMBERS):2379
        - --listen-peer-urls=http://0.0.0.0:2380
        - --initial-advertise-peer-urls=http://$(POD).$(MEMBERS):2380
        - "--initial-cluster=detcd-0=http://detcd-0.$(MEMBERS):2380,\
          detcd-1=http://detcd-1.$(MEMBERS):2380,\
          detcd-2=http://detcd-2.$(MEMBERS):2380"
        - --initial-cluster-state=new
        # A pod that has lost its volume rejoins, a new one adds itself, and the leader removes surplus ones.
        - --auto-replace
        - --auto-join
        - --statefulset=$(NAMESPACE)/detcd
        - --statefulset-record=detcd-record
        - --listen-metrics-urls=http://0.0.0.0:2381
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
        resources: {"requests":{"cpu":"100m","memory":"256Mi"}}
        volumeMounts:
        - {name: data, mountPath: /var/lib/detcd}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          storage: 8Gi
