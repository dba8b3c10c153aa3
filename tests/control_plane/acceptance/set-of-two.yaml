apiVersion: v1
kind: ConfigMap
metadata: {name: one, labels: {set: pruned}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: two, labels: {set: pruned}}
