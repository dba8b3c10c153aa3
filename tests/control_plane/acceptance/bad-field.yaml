apiVersion: batch/v1
kind: Job
metadata:
  name: bad
  labels: {app: pi}
spec:
  suspend: true
  zzbogus: 3
  completions: 1
  backoffLimit: 4
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: bad
        image: busybox
        command: [echo, "3.14"]
