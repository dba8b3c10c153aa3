# Volumes mounted below a directory that a ConfigMap's items create.
apiVersion: v1
kind: ConfigMap
metadata: {name: config}
data: {key: value}
---
apiVersion: batch/v1
kind: Job
metadata: {name: nested-mounts}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes:
      - {name: items, configMap: {name: config, items: [{key: key, path: conf.d/key}]}}
      - {name: flat, configMap: {name: config}}
      - {name: scratch, emptyDir: {}}
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          cp /app/conf.d/extra /app/conf.d/cache/copy
          cmp /part/key /part/tmp/copy
        volumeMounts:
        - {name: items, mountPath: /app}
        - {name: scratch, mountPath: /app/conf.d/cache}
        - {name: flat, mountPath: /app/conf.d/extra, subPath: key}
        - {name: items, mountPath: /part, subPath: conf.d}
        - {name: scratch, mountPath: /part/tmp}
