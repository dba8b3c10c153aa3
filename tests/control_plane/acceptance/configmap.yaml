apiVersion: v1
kind: ConfigMap
metadata: {name: c}
data: {z: "26"}
