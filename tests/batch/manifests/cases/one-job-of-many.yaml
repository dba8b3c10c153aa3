# Only the first Job is wanted, and it needs the ConfigMap.
apiVersion: batch/v1
kind: Job
metadata: {name: seed}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'echo $word']
        envFrom: [{configMapRef: {name: words}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: words}
data: {word: ran}
---
apiVersion: batch/v1
kind: Job
metadata: {name: reset}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, 'exit 1']
        envFrom: [{secretRef: {name: admin}}]
