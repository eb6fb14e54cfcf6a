apiVersion: v2
name: detcd
description: An etcd v3 server with continuous backup, whose members replace, add and restore themselves.
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
