# A standby of the etcd on a kubeadm control plane. packaging/README.md fills in the words that begin with @.
apiVersion: v1
kind: Pod
metadata:
  name: detcd-standby
  namespace: kube-system
  labels:
    # Not `etcd`, the label by which kubeadm and stop-pod find etcd.
    component: detcd-standby
    tier: control-plane
spec:
  containers:
  - name: detcd-standby
    image: "@IMAGE"
    imagePullPolicy: IfNotPresent
    command:
    - detcd
    - --name=@NAME
    - --data-dir=/var/lib/detcd-standby
    - --standby-of=@SOURCE
    - --standby-cacert=/etc/kubernetes/pki/etcd/ca.crt
    - --standby-cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt
    - --standby-key=/etc/kubernetes/pki/etcd/healthcheck-client.key
    - --takeover-listen-urls=https://127.0.0.1:2379,https://@ADDRESS:2379
    - --listen-client-urls=https://@ADDRESS:2479
    - --advertise-client-urls=https://@ADDRESS:2479
    - --client-cert-auth=true
    - --cert-file=/etc/kubernetes/pki/etcd/server.crt
    - --key-file=/etc/kubernetes/pki/etcd/server.key
    - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
    - --initial-cluster=@CLUSTER
    - --listen-peer-urls=https://@ADDRESS:2480
    - --initial-advertise-peer-urls=https://@ADDRESS:2480
    - --peer-client-cert-auth=true
    - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
    - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
    - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
    - --listen-metrics-urls=http://127.0.0.1:2481
    - --watch-progress-notify-interval=5s
    ports:
    - containerPort: 2481
      name: probe-port
      protocol: TCP
    # /readyz fails while a standby does not follow its source, which a restart would not change.
    startupProbe:
      httpGet: {host: 127.0.0.1, port: probe-port, path: /livez}
      # Half an hour, for the seed.
      failureThreshold: 180
      periodSeconds: 10
      timeoutSeconds: 15
    livenessProbe:
      httpGet: {host: 127.0.0.1, port: probe-port, path: /livez}
      failureThreshold: 8
      periodSeconds: 10
      timeoutSeconds: 15
    readinessProbe:
      httpGet: {host: 127.0.0.1, port: probe-port, path: /readyz}
      failureThreshold: 3
      periodSeconds: 1
      timeoutSeconds: 15
    resources:
      requests:
        cpu: 100m
        memory: 100Mi
    volumeMounts:
    - mountPath: /var/lib/detcd-standby
      name: data
    - mountPath: /etc/kubernetes/pki/etcd
      name: etcd-certs
      readOnly: true
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile:
      type: RuntimeDefault
  volumes:
  - hostPath:
      path: /var/lib/detcd-standby
      type: DirectoryOrCreate
    name: data
  - hostPath:
      path: /etc/kubernetes/pki/etcd
      type: Directory
    name: etcd-certs
