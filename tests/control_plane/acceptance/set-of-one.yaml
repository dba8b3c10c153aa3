apiVersion: v1
kind: ConfigMap
metadata: {name: one, labels: {set: pruned}}
