apiVersion: batch/v1
kind: Job
metadata:
  name: bad2
  labels: {app: pi}
spec:
  suspend: true
  parallelism: many
  completions: 1
  backoffLimit: 4
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: bad2
        image: busybox
        command: [echo, "3.14"]
