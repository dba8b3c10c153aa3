apiVersion: batch/v1
kind: Job
metadata:
  name: dry
  labels: {app: pi}
spec:
  suspend: true
  completions: 1
  backoffLimit: 4
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: dry
        image: busybox
        command: [echo, "3.14"]
