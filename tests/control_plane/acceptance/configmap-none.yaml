apiVersion: v1
kind: ConfigMap
metadata: {name: none}
data: {z: "26"}
