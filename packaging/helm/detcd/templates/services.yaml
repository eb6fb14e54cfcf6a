apiVersion: v1
kind: Service
metadata:
  name: {{ include "detcd.name" . }}
  labels: {{ include "detcd.labels" . }}
spec:
  selector: {{ include "detcd.selector" . }}
  ports:
  - {name: client, port: 2379}
---
# A DNS name for each member. Members must resolve each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "detcd.name" . }}-members
  labels: {{ include "detcd.labels" . }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "detcd.selector" . }}
  ports:
  - {name: client, port: 2379}
  - {name: peer, port: 2380}
