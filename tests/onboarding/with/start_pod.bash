piecework image import layout >&2
piecework apply -f - >&2 <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: idle}
spec:
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  initContainers:
  - name: write
    image: busybox
    command: [touch, /data/file]
    volumeMounts: [{name: data, mountPath: /data}]
  containers: [{name: main, image: busybox, command: [sleep, "600"]}]
END
piecework wait pod/idle --for=condition=Ready --timeout=120s >&2
