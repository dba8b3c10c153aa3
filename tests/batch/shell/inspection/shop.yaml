apiVersion: v1
kind: Secret
metadata: {name: login, namespace: shop}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'trap exit TERM; echo syntax error; touch /tmp/up; sleep 1000 & wait']
        readinessProbe: {exec: {command: [sh, -c, test -e /tmp/up]}, periodSeconds: 1, timeoutSeconds: 30}
---
apiVersion: v1
kind: Pod
metadata: {name: seed, namespace: shop}
spec:
  restartPolicy: Never
  containers: [{name: main, image: busybox, command: [echo, seeded]}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  namespace: shop
  annotations: {piecework.dev/backoff-base: 5m}
spec:
  backoffLimit: 6
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'echo migration failed; exit 3']
        envFrom: [{secretRef: {name: login}}]
