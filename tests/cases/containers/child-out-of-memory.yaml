# An OOM kill of one process ends the whole container before it publishes anything.
apiVersion: batch/v1
kind: Job
metadata: {name: child-out-of-memory}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          dd if=/dev/zero bs=100M count=1 | wc -c
          sleep 2
          echo published
        resources:
          limits: {memory: 32Mi}
