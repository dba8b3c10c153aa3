apiVersion: batch/v1
kind: Job
metadata:
  name: bad3
  labels: {app: pi}
spec:
  suspend: true
  parallelism: -1
  completions: 1
  backoffLimit: 4
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: bad3
        image: busybox
        command: [echo, "3.14"]
